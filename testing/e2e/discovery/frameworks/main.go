// Runs a service of go-zero and one of Kratos until SIGTERM: frameworks STORE GO_ZERO KRATOS_GRPC KRATOS_HTTP.
// Each argument is a host:port.
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"

	"github.com/go-kratos/kratos/v2"
	"github.com/go-kratos/kratos/v2/registry"
	"github.com/go-kratos/kratos/v2/transport/grpc"
	"github.com/go-kratos/kratos/v2/transport/http"
	"github.com/zeromicro/go-zero/core/discov"
	etcd "go.etcd.io/etcd/client/v3"
)

// registrar stores the record that Kratos builds, under the key of Kratos' separate module contrib/registry/etcd.
type registrar struct{ *etcd.Client }

func key(instance *registry.ServiceInstance) string {
	return "/microservices/" + instance.Name + "/" + instance.ID
}

func (store registrar) Register(ctx context.Context, instance *registry.ServiceInstance) error {
	record, err := json.Marshal(instance)
	if err == nil {
		_, err = store.Put(ctx, key(instance), string(record))
	}
	return err
}

func (store registrar) Deregister(ctx context.Context, instance *registry.ServiceInstance) error {
	_, err := store.Delete(ctx, key(instance))
	return err
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	endpoints := os.Args[1:2]
	// A zrpc server registers through this publisher.
	check(discov.NewPublisher(endpoints, "user.rpc", os.Args[2]).KeepAlive())
	check(discov.NewPublisher(endpoints, "prod/order.rpc", os.Args[2], discov.WithId(7)).KeepAlive())

	client, err := etcd.NewFromURLs(endpoints)
	check(err)
	check(kratos.New(
		kratos.Name("shop.cart"),
		kratos.Version("v2"),
		kratos.Metadata(map[string]string{"weight": "30"}),
		kratos.Server(grpc.NewServer(grpc.Address(os.Args[3])), http.NewServer(http.Address(os.Args[4]))),
		kratos.Registrar(registrar{client}),
	).Run())
}
