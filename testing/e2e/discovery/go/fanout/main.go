// Measures the time from a registration until the last of many waiters has it, and prints the median and the maximum in
// milliseconds: fanout WAITERS HTTP_ADDRESS [XDS_ADDRESS]. Each waiter has its own connection.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	ads "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

const rounds = 21

// A waiter returns the next state of the service.
type waiter func() []byte

func blockingQuery(address string) waiter {
	client, index := http.Client{Transport: &http.Transport{DisableCompression: true}}, "0"
	return func() []byte {
		response := must(client.Get("http://" + address + "/v1/health/service/fanout?index=" + index))
		defer response.Body.Close()
		index = response.Header.Get("X-Consul-Index")
		return must(io.ReadAll(response.Body))
	}
}

func xdsStream(address string) waiter {
	connection := must(grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials())))
	stream := must(ads.NewAggregatedDiscoveryServiceClient(connection).StreamAggregatedResources(context.Background()))
	kind, nonce := "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment", ""
	return func() []byte {
		must(0, stream.Send(&ads.DiscoveryRequest{TypeUrl: kind, ResourceNames: []string{"fanout"}, ResponseNonce: nonce}))
		response := must(stream.Recv())
		nonce = response.Nonce
		return response.Resources[0].Value
	}
}

func main() {
	count, arrived := must(strconv.Atoi(os.Args[1])), make(chan time.Time)
	host := func(round int) string { return fmt.Sprint("10.0.1.", 100+round) }
	for range count {
		next := blockingQuery(os.Args[2])
		if len(os.Args) > 3 {
			next = xdsStream(os.Args[3])
		}
		go func() {
			for round := 0; ; round++ {
				for !strings.Contains(string(next()), host(round)) {
				}
				arrived <- time.Now()
			}
		}()
	}
	var times []float64
	for round := range rounds {
		// All waiters block again meanwhile.
		time.Sleep(time.Second)
		start, last := time.Now(), 0.0
		body := strings.NewReader(`{"Name": "fanout", "Port": 80, "Address": "` + host(round) + `"}`)
		request := must(http.NewRequest("PUT", "http://"+os.Args[2]+"/v1/agent/service/register", body))
		go func() { must(http.DefaultClient.Do(request)).Body.Close() }()
		for range count {
			last = max(last, (<-arrived).Sub(start).Seconds()*1000)
		}
		times = append(times, last)
	}
	slices.Sort(times)
	fmt.Printf("%.1f / %.1f", times[rounds/2], times[rounds-1])
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
