package store

import (
	"slices"
	"testing"
	"time"
)

// watchedMember returns the member that has the client's only watch stream.
func (c *fakeCluster) watchedMember() *fakeMember {
	return c.members[slices.IndexFunc(c.members, func(m *fakeMember) bool { return m.watches.Load() > 0 })]
}

// idleWatcher opens a watch, and returns its member once it has a witness.
func (c *fakeCluster) idleWatcher() *fakeMember {
	must(c.Watch(c.t.Context(), Key("k"), WatchOptions{From: 2}))
	time.Sleep(time.Second)
	return c.watchedMember()
}

func TestC2_AReadLeavesASilentMemberWithinASecond(t *testing.T) {
	for _, size := range []int{3, 5} {
		withCluster(t, size, Options{}, func(t *testing.T, c *fakeCluster) {
			c.members[0].delay.Store(forever)
			start := time.Now()
			for range 2 * size {
				must(c.Get(t.Context(), "k"))
			}
			equal(t, time.Since(start) < time.Second, true)
		})
	}
}

func TestC2_NeitherASlowClusterNorOneSlowSyncFailsAWriteOrMovesAStream(t *testing.T) {
	for _, delays := range [][]time.Duration{
		{1200 * time.Millisecond, 0, 0}, {400 * time.Millisecond, 0, 0},
		{4 * time.Second, 4 * time.Second, 4 * time.Second}, {4 * time.Second, 2 * time.Second, 3 * time.Second},
		{3500 * time.Millisecond, 600 * time.Millisecond, 600 * time.Millisecond},
	} {
		withCluster(t, 3, Options{}, func(t *testing.T, c *fakeCluster) {
			watched := c.idleWatcher()
			for i, delay := range delays {
				c.members[(int(watched.id())+i)%3].delay.Store(int64(delay))
			}
			c.watchedFrom.Store(0)
			for range 20 {
				equal(t, c.put(), nil)
			}
			equal(t, c.watchedFrom.Load(), 0)
			equal(t, c.warnings(), "[]")
		})
	}
}

func TestC2_W7_AWatchLeavesTheMemberThatACallHasFoundSilent(t *testing.T) {
	withCluster(t, 3, Options{}, func(t *testing.T, c *fakeCluster) {
		paused := c.idleWatcher()
		paused.delay.Store(forever)
		for range 3 {
			must(c.Get(t.Context(), "k"))
		}
		time.Sleep(1500 * time.Millisecond)
		equal(t, c.watchedMember() != paused, true)
	})
}

func TestW7_AnIdleWatchMovesOnlyIfAProbeConfirmsTheReport(t *testing.T) {
	withCluster(t, 3, Options{}, func(t *testing.T, c *fakeCluster) {
		c.reports = make(chan uint64)
		watched := c.idleWatcher()
		c.reports <- watched.id()
		time.Sleep(3 * time.Second)
		equal(t, c.watchedMember(), watched)

		watched.delay.Store(forever)
		c.reports <- watched.id()
		time.Sleep(600 * time.Millisecond)
		equal(t, c.watchedMember() != watched, true)
	})
}

func TestW7_FiveMembersGiveAWatchTwoDistinctWitnesses(t *testing.T) {
	for size := 2; size <= 7; size++ {
		withCluster(t, size, Options{}, func(t *testing.T, c *fakeCluster) {
			for _, m := range slices.Repeat(c.pool.all(), 20) {
				first := c.pool.pickWitness(m, 0)
				second := c.pool.pickWitness(m, 1)
				equal(t, first != nil && first != m && second != m && second != first, true)
				equal(t, second != nil, size >= 5)
			}
		})
	}
}

func TestW7_AnIdleWatchPollsAMemberOfEtcd(t *testing.T) {
	withCluster(t, 3, Options{}, func(t *testing.T, c *fakeCluster) {
		paused := c.idleWatcher()
		paused.delay.Store(forever)
		time.Sleep(pollInterval + time.Second)
		equal(t, c.watchedMember() != paused, true)
	})
}

func TestW7_AViewIsStaleWhileItsMemberIsBehindWhatTheClientHasSeen(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		view := must(c.OpenView(t.Context(), Key("k"), nil))
		time.Sleep(time.Second)
		c.members[0].lag.Store(1)
		c.revision.Store(9)
		must(c.Get(t.Context(), "k"))

		start := time.Now()
		equal(t, must(view.Next(t.Context())).Kind, Stale)
		c.members[0].lag.Store(0)
		equal(t, must(view.Next(t.Context())).Kind, Fresh)
		equal(t, time.Since(start) <= 3*lagInterval, true)
	})
}
