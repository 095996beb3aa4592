package folkmoot

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// The limits of spare leases (M-13). Decision 70 has the reasons.
const (
	spareAgeMax = time.Second
	spareTTLMax = time.Minute
	sparesMax   = 16
)

// privateLease is a session that ends with its only lock or leadership, unless it becomes spare.
type privateLease struct {
	session *store.Session
	spares  *spares

	// The circumstances of its request decide whether it may serve again.
	requestedTTL  time.Duration
	reusableUntil time.Time
	lostResponses uint64
	hasTimer      bool
}

// spares holds the leases of released locks, which serve further locks during the first second after their grant.
type spares struct {
	mu        sync.Mutex
	leases    []*privateLease
	lastOffer time.Time
	// closeHook registers the revocation of all leases with the client.
	closeHook sync.Once
}

func (s *spares) grant(ctx context.Context, connection *store.Store, ttl time.Duration) (*privateLease, error) {
	s.closeHook.Do(func() { connection.OnClose(s.revokeAll) })
	lease := &privateLease{
		spares:        s,
		requestedTTL:  ttl,
		reusableUntil: time.Now().Add(spareAgeMax),
		lostResponses: connection.LostResponses(),
	}

	var err error
	lease.session, err = connection.OpenSession(ctx, store.SessionOptions{TTL: ttl, Internal: true})
	return lease, err
}

// take removes and returns the first lease that is selected, or nil.
func (s *spares) take(isSelected func(*privateLease) bool) *privateLease {
	s.mu.Lock()
	defer s.mu.Unlock()
	index := slices.IndexFunc(s.leases, isSelected)
	if index < 0 {
		return nil
	}

	lease := s.leases[index]
	s.leases = slices.Delete(s.leases, index, index+1)
	return lease
}

// offer reports whether it has kept a lease, which must have no keys. Otherwise the caller revokes it.
func (s *spares) offer(lease *privateLease) bool {
	// The lease is checked under the mutex, so it cannot arrive after its timer has looked for it.
	s.mu.Lock()
	defer s.mu.Unlock()

	// A single lock would gain nothing, and its program often exits next.
	isSeries := time.Since(s.lastOffer) < spareAgeMax
	s.lastOffer = time.Now()
	if !isSeries || len(s.leases) >= sparesMax || !lease.isReusable() {
		return false
	}

	if !lease.hasTimer {
		lease.hasTimer = lease.session.Store().Go(lease.revokeWhenOld)
	}
	s.leases = append(s.leases, lease)
	return true
}

func (s *spares) revokeAll(ctx context.Context) {
	s.mu.Lock()
	leases := s.leases
	s.leases = nil
	s.mu.Unlock()

	// If a revocation fails, the lease expires.
	var revoking sync.WaitGroup
	for _, lease := range leases {
		revoking.Go(func() { _ = lease.session.Close(ctx) })
	}
	revoking.Wait()
}

// revokeWhenOld leaves a lease that is in use by then to the release of its lock.
func (l *privateLease) revokeWhenOld(ctx context.Context) {
	_ = store.Sleep(ctx, time.Until(l.reusableUntil))
	if l.spares.take(func(spare *privateLease) bool { return spare == l }) != nil {
		closeBriefly(ctx, l.session)
	}
}

func (l *privateLease) isReusable() bool {
	connection := l.session.Store()
	isYoung := time.Now().Before(l.reusableUntil)
	// A put without a response may still create a key on this lease (M-4).
	hasAllResponses := connection.LostResponses() == l.lostResponses
	// A member counts an exit with a bound lease as a crash (S-14).
	mayOutliveProcess := connection.Binding() != store.BindAll && l.session.TTL() <= spareTTLMax
	return isYoung && hasAllResponses && mayOutliveProcess && l.session.Check() == nil
}
