package store

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
)

const (
	streamWatchesMax = 200
	// progressInterval keeps quiet watches ahead of compactions (W-6).
	progressInterval = 25 * time.Second
	// loginInterval is the interval at which a refused watch causes a new login, which interrupts the other watches.
	loginInterval = 30 * time.Second
	// watchTimeout is the silence after which a member that owes a response loses the stream.
	watchTimeout = 5 * time.Second
)

// watchHub holds the watch groups of a client.
type watchHub struct {
	mu     sync.Mutex
	groups []*watchGroup
	// peakCount is the most watches of a group so far. The current number is too low just after a compaction has ended them.
	peakCount atomic.Int64
}

// watchGroup serves several watches on one stream, at one member at a time (W-9).
type watchGroup struct {
	store *Store
	epoch context.Context
	wake  chan struct{}

	// The hub's mutex guards these fields.
	added []*servedWatch
	count int

	// The goroutine of the group owns the rest.
	watches   []*servedWatch
	idleSince time.Time
	avoid     *member
	backoff   Backoff
	connectAt time.Time
	retries   RetryLog
	bookmark  bookmark
	// renewedAt is when the group last requested a new token.
	renewedAt time.Time
	// watchStream is nil between connections.
	*watchStream
}

// watchStream is the state of a group that ends with its stream.
type watchStream struct {
	*stream[pb.WatchResponse]
	byID   map[int64]*servedWatch
	lastID int64
	// unconfirmed lists the ids of pending create requests. A rejection has no id, so it belongs to the first.
	unconfirmed  []int64
	silentSince  time.Time
	hasConfirmed bool
	hasWitness   bool
	lag          lag
	// lateDue fires shortly after a create request, and lagDue at each lagInterval.
	lateDue, lagDue <-chan time.Time
	// isOrdered is set once the member's progress is known never to overtake an event.
	isOrdered atomic.Bool
}

type servedWatch struct {
	*Watch
	cursor
	// id is 0 while the watch is not on the stream.
	id int64
	// confirmedAt is the member's revision when it confirmed the watch, or 0.
	confirmedAt int64
	renewals    int

	acceptance Acceptance
	// refusedSince is zero unless the store refuses the watch, which then stays off the stream until retryAt.
	refusedSince time.Time
	retryAt      time.Time
	backoff      Backoff
}

// startWatch starts a watch whose first revision belongs to epoch.
func (s *Store) startWatch(epoch context.Context, keys Keys, options WatchOptions, ready chan struct{}) *Watch {
	watch := &Watch{store: s, keys: s.stored(keys), options: options, bytesMax: s.ViewBytesMax(), ready: ready}
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()

	at := slices.IndexFunc(s.hub.groups, func(g *watchGroup) bool { return g.epoch == epoch && g.count < streamWatchesMax })
	if at < 0 {
		group := &watchGroup{store: s, epoch: epoch, wake: make(chan struct{}, 1)}
		if !s.Go(group.run) {
			watch.end(ContextError(s.ctx))
			return watch
		}
		at = len(s.hub.groups)
		s.hub.groups = append(s.hub.groups, group)
	}

	group := s.hub.groups[at]
	watch.wakeGroup = group.wake
	served := &servedWatch{Watch: watch, cursor: cursor{next: options.From}}
	if options.FollowsRead {
		served.acceptance.Record()
	}
	group.added = append(group.added, served)
	group.count++
	s.hub.peakCount.Store(max(s.hub.peakCount.Load(), int64(group.count)))
	notify(group.wake)
	return watch
}

func (g *watchGroup) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	for g.updateWatches() {
		if g.watchStream == nil && len(g.watches) > 0 && !time.Now().Before(g.connectAt) {
			g.connect(ctx)
		}
		if g.watchStream != nil {
			g.serve()
			continue
		}

		select {
		case <-g.wake:
		case <-g.epoch.Done():
		case <-g.timer():
		}
	}
}

// timer fires when the group ends, connects, or gives up on its member.
func (g *watchGroup) timer() <-chan time.Time {
	switch {
	case len(g.watches) == 0:
		return time.After(linger - time.Since(g.idleSince))
	case g.watchStream == nil:
		return time.After(time.Until(g.connectAt))
	case len(g.unconfirmed) > 0:
		return time.After(watchTimeout - time.Since(g.silentSince))
	}
	return nil
}

// updateWatches takes over new watches, and drops those that have ended. It returns false if the group has ended.
func (g *watchGroup) updateWatches() bool {
	hub := &g.store.hub
	hub.mu.Lock()
	defer hub.mu.Unlock()

	// The owner of a new watch has just read from the store, so an outage is over.
	if len(g.added) > 0 {
		g.connectAt = earliest(g.connectAt, time.Now().Add(backoffFirst))
	}
	g.watches = append(g.watches, g.added...)
	g.added = nil
	if len(g.watches) > 0 {
		g.idleSince = time.Now()
	}

	reason := ContextError(g.epoch)
	if reason != nil {
		g.endAll(reason)
	}
	g.watches = slices.DeleteFunc(g.watches, func(watch *servedWatch) bool {
		_, hasEnded := watch.status()
		if hasEnded {
			g.withdraw(watch)
		}
		return hasEnded
	})
	g.count = len(g.watches)

	if g.count == 0 && (reason != nil || time.Since(g.idleSince) >= linger) {
		hub.groups = slices.DeleteFunc(hub.groups, func(other *watchGroup) bool { return other == g })
		return false
	}
	return true
}

func (g *watchGroup) endAll(err error) {
	for _, watch := range g.watches {
		watch.end(err)
	}
}

// fail ends a watch with err, unless it outlasts that. It then leaves the stream until its next attempt (W-2).
func (g *watchGroup) fail(watch *servedWatch, err error) {
	if !watch.acceptance.Outlasts(err) {
		watch.end(err)
		return
	}
	if watch.id != 0 {
		delete(g.byID, watch.id)
		watch.id = 0
	}
	watch.reportConnection(false)

	if watch.refusedSince.IsZero() {
		watch.refusedSince = time.Now()
		g.store.Logger().Warn("watch was refused, will retry", "name", watch.keys.Key, "error", err)
	}
	pause := watch.backoff.NextAfter(err)
	watch.retryAt = time.Now().Add(pause)
	time.AfterFunc(pause, func() { notify(g.wake) })
}

func (g *watchGroup) connect(ctx context.Context) {
	m, err := g.store.pool.pick(g.avoid)
	if err != nil {
		g.connectAt = time.Now().Add(g.backoff.Next())
		return
	}

	kind := streamKind{method: pb.Watch_Watch_FullMethodName, bytesMax: max(g.store.ViewBytesMax(), viewBytesDefault)}
	kind.headers = g.bookmark.header()
	opened := openStream[pb.WatchResponse](ctx, g.store, m, kind)
	started := &watchStream{stream: opened, byID: map[int64]*servedWatch{}, lagDue: time.After(lagInterval)}
	g.watchStream = started
	g.store.Go(func(context.Context) { g.store.followProgress(started) })
}

func (g *watchGroup) disconnect() {
	g.close()
	g.avoid = g.member
	g.watchStream = nil
	g.connectAt = time.Now().Add(g.backoff.Next())

	for _, watch := range g.watches {
		watch.id = 0
		watch.reportConnection(false)
	}
}

// serve handles responses until the stream ends or the set of watches changes.
func (g *watchGroup) serve() {
	for _, watch := range g.watches {
		if isPaused, _ := watch.status(); watch.id == 0 && !isPaused && !time.Now().Before(watch.retryAt) {
			g.create(watch)
		}
	}

	for g.watchStream != nil {
		select {
		case response := <-g.responses:
			g.onResponse(response)
		case failed := <-g.ended:
			g.onEnd(failed)
		case <-g.timer():
			if len(g.watches) > 0 {
				g.store.timedOut(g.member, g.silentSince)
			}
			g.disconnect()
		case <-g.lateDue:
			if len(g.unconfirmed) > 0 {
				g.store.doubt(g.member)
			}
		case <-g.lagDue:
			g.checkLag()
		case <-g.wake:
			return
		case <-g.epoch.Done():
			return
		}
	}
}

// checkLag asks for the member's progress if it may lack a revision that the client has seen.
func (g *watchGroup) checkLag() {
	g.lagDue = time.After(lagInterval)
	// A healthy member ignores progress requests while a watch catches up, so only a check can decide.
	if g.lag.isOpen() {
		g.store.doubt(g.member)
	}
	if g.lag.tick(g.store.mark().revision) {
		g.requestProgress()
	}
}

func (st *watchStream) requestProgress() {
	st.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
}

// watchMember starts what tells a quiet stream that its member hangs. Only Folkmoot sends bookmarks.
func (g *watchGroup) watchMember(memberID uint64) {
	g.hasWitness = true
	st := g.stream
	if g.bookmark == "" {
		g.store.Go(func(context.Context) { g.store.pollMember(st.ctx, st.member) })
		return
	}
	for half := range 2 {
		g.store.Go(func(context.Context) { g.store.followWitness(st.ctx, st.member, memberID, half) })
	}
}

func (g *watchGroup) create(watch *servedWatch) {
	g.lastID++
	watch.id = g.lastID
	watch.confirmedAt = 0
	watch.open = delivery{}
	g.byID[watch.id] = watch

	if len(g.unconfirmed) == 0 {
		g.silentSince = time.Now()
		g.lateDue = time.After(lateAfter)
	}
	g.unconfirmed = append(g.unconfirmed, watch.id)

	request := &pb.WatchCreateRequest{
		WatchId:       watch.id,
		Key:           []byte(watch.keys.Key),
		RangeEnd:      []byte(watch.keys.End),
		StartRevision: watch.next,
		PrevKv:        watch.options.PrevKV,
		Fragment:      true,
	}
	if watch.options.NoPut {
		request.Filters = append(request.Filters, pb.WatchCreateRequest_NOPUT)
	}
	if watch.options.NoDelete {
		request.Filters = append(request.Filters, pb.WatchCreateRequest_NODELETE)
	}
	g.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}})
}

// withdraw cancels a watch at the member.
func (g *watchGroup) withdraw(watch *servedWatch) {
	if watch.id == 0 {
		return
	}
	request := &pb.WatchCancelRequest{WatchId: watch.id}
	g.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: request}})
	delete(g.byID, watch.id)
	watch.id = 0
}

func (g *watchGroup) onEnd(failed *failure) {
	if failed.isRollback() {
		g.store.rolledBack(g.epoch, failed.err.Message)
		g.disconnect()
		return
	}

	// Another member, a renewed certificate or less load can fix the other failures.
	mayPass := failed.fault.isUnavailability() || failed.fault == badCertificate || IsOutage(failed.err)
	if mayPass || failed.status == codes.Unknown {
		g.retries.Failed(g.store.Logger(), g.member.name, "watch stream ended", failed.err)
	} else {
		for _, watch := range g.watches {
			g.fail(watch, failed.err)
		}
	}
	g.disconnect()
	if IsRefusal(failed.loginErr) {
		g.connectAt = time.Now().Add(g.backoff.NextAfter(failed.loginErr))
	}
}

func (g *watchGroup) onResponse(response *pb.WatchResponse) {
	g.silentSince = time.Now()
	level := unordered
	if len(response.Events) > 0 {
		level = committed
	}
	if g.store.checkHeader(response.Header, mark{epoch: g.epoch}, level) != nil {
		return
	}
	g.bookmark.update(response)
	if !g.hasWitness {
		g.watchMember(response.Header.GetMemberId())
	}
	if g.lag.responded(response.Header.GetRevision(), response.WatchId < 0 && !response.Canceled) {
		for _, watch := range g.byID {
			if watch.confirmedAt != 0 {
				watch.reportConnection(!g.lag.isBehind)
			}
		}
	}

	id := response.WatchId
	if response.Created && id < 0 && len(g.unconfirmed) > 0 {
		id = g.unconfirmed[0]
	}
	if response.Created || response.Canceled {
		g.unconfirmed = slices.DeleteFunc(g.unconfirmed, func(pending int64) bool { return pending == id })
	}

	revision := response.Header.GetRevision()
	switch watch := g.byID[id]; {
	case id < 0 && response.Canceled:
		g.disconnect()
	case id < 0:
		g.onProgress(revision)
	case watch == nil:
	// The watch was withdrawn.
	case response.Canceled:
		g.onCancelled(watch, response)
	case response.Created:
		g.onConfirmed(watch, revision)
	default:
		g.onEvents(watch, response)
	}
}

func (g *watchGroup) onProgress(revision int64) {
	for _, watch := range g.byID {
		// On etcd, a confirmation can overtake this response. Only a newer revision proves that it covers the watch.
		if g.isOrdered.Load() && watch.confirmedAt != 0 && revision > watch.confirmedAt {
			watch.advance(revision)
		}
	}
}

func (g *watchGroup) onConfirmed(watch *servedWatch, revision int64) {
	watch.confirmedAt = revision
	watch.renewals = 0
	watch.acceptance.Record()
	watch.reportConnection(!g.lag.isBehind)
	if !watch.refusedSince.IsZero() {
		// A warning too, so that no filter shows the start without the end.
		duration := time.Since(watch.refusedSince).Truncate(time.Second)
		g.store.Logger().Warn("watch is accepted again", "name", watch.keys.Key, "duration", duration)
		watch.refusedSince = time.Time{}
		watch.backoff.Reset()
	}

	// A member at its limit confirms the first watches too, and must not be retried at once.
	if len(g.unconfirmed) == 0 {
		g.backoff.Reset()
		g.retries.Succeeded()
	}

	// Either this member lags, or the store was restored and will never send the events. A linearizable read decides.
	if !g.hasConfirmed && revision < g.before.revision {
		ctx := g.ctx
		key := strings.TrimPrefix(watch.keys.Key, watch.store.Namespace())
		g.store.Go(func(context.Context) {
			var backoff Backoff
			for {
				if _, err := watch.store.currentRevision(ctx, key); !IsTransient(err) || backoff.Wait(ctx) != nil {
					return
				}
			}
		})
	}
	g.hasConfirmed = true
}

func (g *watchGroup) onEvents(watch *servedWatch, response *pb.WatchResponse) {
	for _, event := range response.Events {
		if !watch.keys.contains(event.Kv.GetKey()) {
			watch.end(Errorf(Internal, "store sent an event outside of the watched range"))
			return
		}
		watch.store.strip(event.Kv, event.PrevKv)
	}

	if !watch.add(response.Events, response.Fragment, watch.push) {
		g.withdraw(watch)
	} else if watch.open.bytes > watch.bytesMax {
		// The consumer recovers as from a compaction: it reads its keys again.
		watch.end(Errorf(Compacted, "revision exceeds the limit of a watch revision=%d limit=%d", watch.open.Revision, watch.bytesMax))
		g.withdraw(watch)
	}
}

// onCancelled ends a watch after a compaction or a final rejection. Otherwise it continues on another stream (W-2).
func (g *watchGroup) onCancelled(watch *servedWatch, response *pb.WatchResponse) {
	reason := response.CancelReason
	if _, text, isStatus := strings.Cut(reason, " desc = "); isStatus {
		reason = text
	}
	rejection := &Error{Code: FailedPrecondition, Message: "watch rejected: " + reason, Endpoint: g.member.name}

	switch {
	case response.CompactRevision != 0:
		const text = "requested revision has been compacted"
		watch.end(Errorf(Compacted, "%s revision=%d compact_revision=%d", text, watch.next, response.CompactRevision))
	case isTokenText(reason):
		rejection.Code = AuthFailed
		g.logInAgain(watch, renewalsMax, rejection)
	case strings.Contains(reason, "permission denied"):
		// Old versions of etcd report an outdated token as a denial. If the watch has worked until now, the new token
		// may just as well have been invalidated in turn.
		attemptsMax := 1
		if watch.acceptance.isRecorded && watch.refusedSince.IsZero() && g.bookmark == "" {
			attemptsMax = renewalsMax
		}
		rejection.Code = PermissionDenied
		g.logInAgain(watch, attemptsMax, watch.store.namePermissions(rejection, permission{"read", watch.keys}))
	default:
		g.retries.Failed(g.store.Logger(), watch.keys.Key, "member cancelled a watch", rejection)
		g.disconnect()
	}
}

// logInAgain opens another stream, because a stream keeps the token with which it has started.
func (g *watchGroup) logInAgain(watch *servedWatch, attemptsMax int, rejection error) {
	s := g.store
	// The stream's token may be outdated by now, or another may have more permissions.
	isLoginDue := !watch.refusedSince.IsZero() && time.Since(g.renewedAt) >= loginInterval
	if s.User() == "" || (watch.renewals >= attemptsMax && !isLoginDue) {
		g.fail(watch, rejection)
		return
	}
	g.disconnect()
	g.renewedAt = time.Now()

	// A caller's etcd client logs in for each stream by itself.
	var err error
	if s.options.Etcd == nil {
		// The client's token may be newer than that of the stream, and outdated too.
		err = s.renewToken(g.epoch, s.login.token.Load())
	}
	// An outage of any length must not use up the attempts.
	if err == nil {
		// One login serves all watches of the stream.
		renewals := watch.renewals + 1
		for _, other := range g.watches {
			other.renewals = renewals
		}
	} else if !IsOutage(err) {
		g.fail(watch, err)
	} else if IsRefusal(err) {
		g.connectAt = time.Now().Add(g.backoff.NextAfter(err))
	}
}

// followProgress advances the quiet watches of a stream, and ends the stream if its connection is dead.
//
// A healthy etcd ignores some progress requests, so a status call on the same connection is the sign of life.
func (s *Store) followProgress(st *watchStream) {
	for Sleep(st.ctx, progressInterval) == nil {
		channel := st.link.Load()
		if channel == nil {
			continue
		}

		sent := time.Now()
		ctx, cancel := context.WithTimeout(s.outgoing(st.ctx, call{}, s.login.token.Load()), watchTimeout)
		status, err := pb.NewMaintenanceClient(channel).Status(ctx, &pb.StatusRequest{})
		cancel()

		switch {
		case err == nil && hasOrderedProgress(status.Version):
			st.isOrdered.Store(true)
			st.requestProgress()
		case err != nil && time.Since(sent) >= watchTimeout:
			s.timedOut(st.member, sent)
			st.close()
		case err != nil && s.options.User != "" && isTokenText(err.Error()):
			// The token of an idle client expires. The next round repeats a failed login.
			_ = s.renewToken(st.ctx, s.login.token.Load())
		}
	}
}

// hasOrderedProgress reports whether the progress of this version of etcd never overtakes an event.
func hasOrderedProgress(version string) bool {
	var major, minor, patch int
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch); err != nil {
		return false
	}
	firstFixed := []int{3, 5, 13}
	if strings.HasPrefix(version, "3.4.") {
		firstFixed = []int{3, 4, 31}
	}
	return slices.Compare([]int{major, minor, patch}, firstFixed) >= 0
}
