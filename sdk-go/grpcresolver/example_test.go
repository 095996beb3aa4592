package grpcresolver_test

import (
	"context"
	"fmt"
	"log"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/grpcresolver"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

func Example() {
	ctx := context.Background()
	client, err := folkmoot.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	conn, err := grpc.NewClient("folkmoot:///greeter",
		grpc.WithResolvers(grpcresolver.New(registry.Default(client))),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()

	fmt.Println(healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{}))
}
