package servicetest

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/folkmoot/folkmoot/sdk-go/httptransport"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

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
