package servicetest

import (
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/httptransport"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

func TestASilentConnectionIsReplacedAndItsRunningCallContinues(t *testing.T) {
	f := newFixture(t)
	var firstConnection atomic.Value
	isReplaced := make(chan struct{})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if firstConnection.CompareAndSwap(nil, r.RemoteAddr) {
			w.(http.Flusher).Flush()
		}
		if firstConnection.Load() == r.RemoteAddr {
			select {
			case <-isReplaced:
			case <-r.Context().Done():
			}
		}
	}))
	server.EnableHTTP2 = true
	server.StartTLS()
	f.Cleanup(server.Close)
	f.register("only", server.Listener.Addr().String())

	client := f.httpClient(registry.RoundRobin, httptransport.WithBase(server.Client().Transport))
	running, err := client.Get("https://greeter/")
	f.ok(err)
	defer running.Body.Close()

	const callsMax = 40
	impatient := &http.Client{Transport: client.Transport, Timeout: 500 * time.Millisecond}
	for range callsMax {
		var response *http.Response
		if response, err = impatient.Head("https://greeter/"); err == nil {
			response.Body.Close()
			break
		}
	}
	f.ok(err)

	close(isReplaced)
	_, err = io.ReadAll(running.Body)
	f.ok(err)
}

func TestAPostOutlastsAFailedHandshakeAndItsResponseNamesTheService(t *testing.T) {
	f := newFixture(t)
	server := httptest.NewTLSServer(http.HandlerFunc(misbehave))
	f.Cleanup(server.Close)
	f.register("good", server.Listener.Addr().String())
	f.register("plain", f.listenHTTP(misbehave))

	client := f.httpClient(registry.RoundRobin, httptransport.WithBase(server.Client().Transport))
	for range callsToExclude {
		response, err := client.Post("https://greeter/", "", nil)
		f.ok(err)
		response.Body.Close()
		f.equal(response.Request.URL.Host, service)
	}
}
