package store

import (
	"fmt"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/environments"
)

// completeEnvironment fills in the variable, unless an option has chosen an environment or none.
func (o *Options) completeEnvironment() error {
	if o.Environment != nil {
		return nil
	}
	name := os.Getenv(environments.Variable)
	if _, err := environments.PrefixOf(name); err != nil {
		return Invalid("%s: %v", environments.Variable, err)
	}
	o.Environment = &name
	return nil
}

// InEnvironment returns a store with these connections and their key prefix in an environment, or for "" in none.
func (c *connections) InEnvironment(name string) (*Store, error) {
	prefix, err := environments.PrefixOf(name)
	if err != nil {
		return nil, Invalid("%v", err)
	}
	s := &Store{connections: c, environment: name, namespace: prefix + c.options.Namespace}
	s.KV = clientv3.NewKVFromKVClient(kvClient{s}, nil)
	return s, nil
}

// Environment returns the name of the environment, or "" for none.
func (s *Store) Environment() string { return s.environment }

// EnvironmentField returns ` environment="NAME"` for a message about something that is missing, or "" without one.
func (s *Store) EnvironmentField() string {
	if s.environment == "" {
		return ""
	}
	return fmt.Sprintf(" environment=%q", s.environment)
}
