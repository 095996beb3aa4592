package httptransport

import (
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"
)

// pools is the default base transport. Each instance has a pool of connections, which can be replaced without a write to
// them. A blocked upload would prevent that write, and no timeout can tell it from a slow one.
type pools struct {
	template *http.Transport

	mutex   sync.Mutex
	current map[string]*pool
	// retired has the replaced pools, whose calls may still run.
	retired []*pool
}

type pool struct {
	*http.Transport
	lastUse time.Time
}

// isUnused reports whether the pool can be forgotten. Its connections close by themselves when they are idle.
func (p *pool) isUnused() bool {
	return time.Since(p.lastUse) > idleTimeout
}

func newPools(template *http.Transport) *pools {
	return &pools{template: template, current: map[string]*pool{}}
}

func (p *pools) RoundTrip(request *http.Request) (*http.Response, error) {
	return p.of(request.URL.Host).RoundTrip(request)
}

func (p *pools) of(addr string) *pool {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	if p.current[addr] == nil {
		maps.DeleteFunc(p.current, func(_ string, other *pool) bool { return other.isUnused() })
		p.retired = slices.DeleteFunc(p.retired, (*pool).isUnused)
		p.current[addr] = &pool{Transport: p.template.Clone()}
	}
	p.current[addr].lastUse = time.Now()
	return p.current[addr]
}

// retire gives the later requests to an address new connections. Running calls continue.
func (p *pools) retire(addr string) {
	p.mutex.Lock()
	if old := p.current[addr]; old != nil {
		delete(p.current, addr)
		p.retired = append(p.retired, old)
	}
	retired := slices.Clone(p.retired)
	p.mutex.Unlock()

	closeIdle(retired)
}

func (p *pools) CloseIdleConnections() {
	p.mutex.Lock()
	all := slices.AppendSeq(slices.Clone(p.retired), maps.Values(p.current))
	p.mutex.Unlock()

	closeIdle(all)
}

func closeIdle(pools []*pool) {
	for _, pool := range pools {
		pool.CloseIdleConnections()
	}
}
