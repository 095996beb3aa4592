// Httpcaller calls services through httptransport, for the scenarios that all HTTP adapters share.
// testing/e2e/frameworks/calls.py describes the lines that it reads and writes.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing/iotest"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/httptransport"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

const chunkBytesMax = 4096

type call struct {
	Service     string
	Method      string
	URL         string
	Headers     map[string]string
	Body        string
	Chunks      []string
	BreakUpload bool `json:"break_upload"`
	FirstChunk  bool `json:"first_chunk"`
	Timeout     float64
	Cancel      float64
}

func (c call) body() io.Reader {
	if len(c.Chunks) == 0 {
		return strings.NewReader(c.Body)
	}
	var parts []io.Reader
	for _, chunk := range c.Chunks {
		parts = append(parts, strings.NewReader(chunk))
	}
	if c.BreakUpload {
		parts = append(parts, iotest.ErrReader(errors.New("upload broke")))
	}
	return io.MultiReader(parts...)
}

func (c call) send(client *http.Client) (map[string]any, error) {
	ctx, cancel := context.WithTimeout(context.Background(), duration(c.Timeout))
	defer cancel()
	if c.Cancel > 0 {
		time.AfterFunc(duration(c.Cancel), cancel)
	}
	request, err := http.NewRequestWithContext(ctx, c.Method, c.URL, c.body())
	if err != nil {
		return nil, err
	}
	for name, value := range c.Headers {
		request.Header.Set(name, value)
	}

	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := c.read(response.Body)
	return map[string]any{"status": response.StatusCode, "body": string(body), "url": response.Request.URL.String()}, err
}

func (c call) read(body io.Reader) ([]byte, error) {
	if !c.FirstChunk {
		return io.ReadAll(body)
	}
	chunk := make([]byte, chunkBytesMax)
	count, err := body.Read(chunk)
	return chunk[:count], err
}

func duration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	services := registry.Default(must(folkmoot.Connect(context.Background())))
	clients := map[string]*http.Client{}
	input := json.NewDecoder(os.Stdin)
	for input.More() {
		var c call
		if err := input.Decode(&c); err != nil {
			log.Fatal(err)
		}
		if clients[c.Service] == nil {
			balancer := must(services.Balancer(context.Background(), c.Service, registry.RoundRobin))
			transport := must(httptransport.New(balancer, httptransport.WithOtherHosts(http.DefaultTransport)))
			clients[c.Service] = &http.Client{Transport: transport}
		}

		result, err := c.send(clients[c.Service])
		if err != nil {
			_, isOwnError := errors.AsType[*url.Error](err)
			result = map[string]any{"error": err.Error(), "is_own_error": isOwnError}
		}
		if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
			log.Fatal(err)
		}
	}
}
