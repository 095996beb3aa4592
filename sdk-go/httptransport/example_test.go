package httptransport_test

import (
	"context"
	"fmt"
	"log"
	"net/http"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/httptransport"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

func Example() {
	ctx := context.Background()
	client, err := folkmoot.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	greeters, err := registry.Default(client).Balancer(ctx, "greeter", registry.P2C)
	if err != nil {
		log.Fatal(err)
	}
	defer greeters.Close()
	transport, err := httptransport.New(greeters)
	if err != nil {
		log.Fatal(err)
	}

	caller := &http.Client{Transport: transport}
	response, err := caller.Get("http://greeter/hello")
	if err != nil {
		log.Fatal(err)
	}
	defer response.Body.Close()
	fmt.Println(response.Status)
}
