package config

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/items"
	"github.com/folkmoot/folkmoot/sdk-go/internal/redaction"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	validationMax = 5 * time.Second
	// validatorsMax bounds the goroutines of a validator that ignores its timeout. Further calls wait for them.
	validatorsMax = 4
)

// parsed is a configuration that fits its type, and has passed the validator.
type parsed[T any] struct {
	value  *T
	tree   map[string]any
	source Source
	// unused lists the paths for which the type has no field.
	unused []string
	// origin names the release or the cache in a log.
	origin string
}

// candidate is a valid configuration, which the program may still reject. It is immutable. Releases with equal values
// share their parsed part.
type candidate[T any] struct {
	*parsed[T]
	content
}

// hasValuesOf is false if either candidate is nil.
func (c *candidate[T]) hasValuesOf(other *candidate[T]) bool {
	return c != nil && other != nil && reflect.DeepEqual(c.tree, other.tree)
}

// loader builds typed configurations from the store, the stable release or the cache.
type loader[T any] struct {
	*settings
	tasks      *tasks
	base       T
	validate   hook[T]
	apply      hook[T]
	validators chan struct{}
	// hasSeenSecrets is never reset, because the application may keep a secret that a release has removed.
	hasSeenSecrets bool
}

func newLoader[T any](s *settings) (l *loader[T], err error) {
	if err := checkModel(reflect.TypeFor[T](), s.validator != nil); err != nil {
		return nil, err
	}

	l = &loader[T]{settings: s, validators: make(chan struct{}, validatorsMax)}
	if l.validate, err = hookOf[T]("WithValidator", s.validator); err != nil {
		return nil, err
	}
	if l.apply, err = hookOf[T]("WithOnChange", s.onChange); err != nil {
		return nil, err
	}
	if s.defaults != nil {
		defaults, fits := s.defaults.(*T)
		if !fits {
			return nil, store.Invalid("value of WithDefaults has another type expected=%q found=%q",
				reflect.TypeFor[T](), reflect.TypeOf(s.defaults).Elem())
		}
		l.base = *defaults
	}
	l.tasks = newTasks(s.store)
	return l, nil
}

// load builds a configuration. The validator receives old, which may be nil, as the previous one.
func (l *loader[T]) load(ctx context.Context, stored content, source Source, old *candidate[T]) (*candidate[T], error) {
	if old == nil {
		old = &candidate[T]{parsed: &parsed[T]{}}
	}
	l.warnOfEmptyNamespaces(stored.layers, old.layers)

	var decrypted []items.Layer
	for _, namespace := range l.namespaces {
		values, err := decryptItems(binding{l.store.Environment(), namespace}, stored.layers[namespace], l.keyFile)
		if err != nil {
			return nil, l.fault(stored, store.InvalidConfig, namespace, err)
		}
		for path, value := range values {
			wasDecrypted := string(value) != stored.layers[namespace][path]
			l.hasSeenSecrets = l.hasSeenSecrets || wasDecrypted
		}
		decrypted = append(decrypted, items.Layer{Namespace: namespace, Items: values})
	}
	tree, alternative, err := items.Trees(decrypted, l.profiles)
	if err != nil {
		namespace := l.name
		if located, isLocated := errors.AsType[*items.Error](err); isLocated {
			namespace = located.Namespace
		}
		return nil, l.fault(stored, store.InvalidConfig, namespace, err)
	}

	redaction.Remember(namedSecrets(tree)...)
	value, unused, err := convert(l.base, tree, alternative)
	if err != nil {
		return nil, l.fault(stored, store.InvalidConfig, l.name, err)
	}
	if len(unused) > 0 {
		l.warn("the model has no field for these items; to put a file at the root, name it _ as in _.yaml",
			"unused", strings.Join(unused, ","))
	}

	if err := l.runValidator(ctx, old.value, value); err != nil {
		cause := &applicationError{step: "configuration rejected by the validator", cause: err}
		return nil, l.fault(stored, store.Rejected, l.name, cause)
	}
	return &candidate[T]{&parsed[T]{value, tree, source, unused, "the newest release"}, stored}, nil
}

// messageOf returns the text of an error without its code.
func messageOf(err error) string {
	if coded, isCoded := errors.AsType[*store.Error](err); isCoded {
		return coded.Message
	}
	return err.Error()
}

func (l *loader[T]) runValidator(ctx context.Context, old, next *T) error {
	if l.validate == nil {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, validationMax, fmt.Errorf("validator timed out after %s", validationMax))
	defer cancel()

	select {
	case l.validators <- struct{}{}:
	case <-ctx.Done():
		return errors.New("earlier calls of the validator still run, make it return when its context ends")
	}
	verdict := make(chan error, 1)
	l.tasks.start(func(context.Context) {
		verdict <- withoutPanic(func() error { return l.validate(ctx, old, next) })
		<-l.validators
	})

	select {
	case err := <-verdict:
		return cmp.Or(context.Cause(ctx), err)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// warnOfEmptyNamespaces skips those that were empty before (CF-12).
func (s *settings) warnOfEmptyNamespaces(now, before layers) {
	for namespace, stored := range now {
		earlier, isKnown := before[namespace]
		wasEmpty := isKnown && len(earlier) == 0
		if len(stored) == 0 && !wasEmpty {
			attributes := []any{"namespace", namespace}
			if environment := s.store.Environment(); environment != "" {
				attributes = append(attributes, "environment", environment)
			}
			s.store.Logger().Warn("configuration namespace has no items yet; if it should have some, check its name", attributes...)
		}
	}
}

// earlier holds the items of an earlier release or of the cache. The validator sees them only if they are needed.
type earlier struct {
	content
	source Source
	origin string
}

func (c *cached) asEarlier() *earlier {
	return &earlier{c.content, DiskCache, "the cached configuration"}
}

// hasItemsOf is false if either is nil.
func (e *earlier) hasItemsOf(other *earlier) bool {
	return e != nil && other != nil && e.layers.equal(other.layers)
}

// nextEarlier returns the first valid configuration or nil, and the choices after it.
func (l *loader[T]) nextEarlier(ctx context.Context, choices []earlier) (*candidate[T], []earlier) {
	for index, next := range choices {
		loaded, err := l.load(ctx, next.content, next.source, nil)
		if err == nil {
			loaded.origin = next.origin
			return loaded, choices[index+1:]
		}
		l.warn(next.origin+" cannot be used", "error", err)
	}
	return nil, nil
}

// save caches a configuration that the program has accepted.
func (l *loader[T]) save(accepted *candidate[T], isReturn bool) {
	if l.cache == nil || accepted.source == DiskCache {
		return
	}

	before := l.readCache()
	isOlder := before != nil && before.revision > accepted.revision && !before.layers.equal(accepted.layers)
	if isOlder && accepted.source == Live && !isReturn {
		l.warn("store is older than the cached configuration, it was restored from a backup",
			"cached", before.revision, "live", accepted.revision)
	}
	l.writeCache(&cached{accepted.content, l.store.ClusterID(), l.restart != nil})
}

// readCache returns nil if there is no file, or if it belongs to another cluster.
func (s *settings) readCache() *cached {
	if s.cache == nil {
		return nil
	}
	entry := s.cache.read()
	// The id is 0 until the store has responded.
	if id := s.store.ClusterID(); entry != nil && id != 0 && id != entry.clusterID {
		return nil
	}
	return entry
}

func (s *settings) writeCache(entry *cached) {
	if err := s.cache.write(entry); err != nil {
		s.warn("configuration could not be cached", "error", err, "dir", s.cacheDir)
	}
}
