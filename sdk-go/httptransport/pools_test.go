package httptransport

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"
)

func TestARequestThatWaitsForAHandshakeDoesNotTestItsConnection(t *testing.T) {
	e := &exchange{waited: time.Second}
	if e.hasTestedConnection() {
		t.Error("without a connection")
	}

	e.hasConnected.Store(true)
	for connectTime, want := range map[time.Duration]bool{time.Millisecond: true, time.Second / 2: false} {
		e.connectTime.Store(int64(connectTime))
		if e.hasTestedConnection() != want {
			t.Errorf("connectTime=%v, want %v", connectTime, want)
		}
	}
}

func TestAReplacementNeverCausesTheNextOne(t *testing.T) {
	for _, period := range []time.Duration{silenceMax, warmUp / 2, warmUp, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			var s silences
			for range 2 {
				s.record("a", time.Now(), false)
				replacements := 0
				for range 2 * warmUp / silenceMax {
					time.Sleep(period)
					isCold := s.takeOverdue("a")
					s.record("a", time.Now(), !isCold)
					if isCold {
						replacements++
					}
				}
				if replacements != 1 {
					t.Errorf("period=%v replacements=%d, want 1", period, replacements)
				}
			}
		})
	}
}

func TestARetiredPoolGetsNoNewCallAndFinishesItsRunningOnes(t *testing.T) {
	mayEnd := make(chan struct{})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Peer", r.RemoteAddr)
		w.(http.Flusher).Flush()
		select {
		case <-mayEnd:
		case <-r.Context().Done():
		}
	}))
	server.EnableHTTP2 = true
	server.StartTLS()
	t.Cleanup(server.Close)

	base := newPools(server.Client().Transport.(*http.Transport))
	t.Cleanup(base.CloseIdleConnections)
	call := func() *http.Response {
		response, err := (&http.Client{Transport: base}).Get(server.URL)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { response.Body.Close() })
		return response
	}

	running := call()
	firstPeer := running.Header.Get("Peer")
	if call().Header.Get("Peer") != firstPeer {
		t.Error("two calls share no connection")
	}
	base.retire(server.Listener.Addr().String())
	if call().Header.Get("Peer") == firstPeer {
		t.Error("a call has used the retired connection")
	}

	close(mayEnd)
	if _, err := io.ReadAll(running.Body); err != nil {
		t.Error(err)
	}
}
