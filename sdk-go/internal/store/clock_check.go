package store

import (
	"context"
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// SkewMaxMs is the largest difference between clocks that agree.
const SkewMaxMs = 10_000

const (
	// A larger step of the wall clock than clockStepMaxMs needs a new check.
	clockStepMaxMs     = 1000
	clockCheckInterval = time.Minute
	// clockMembersWanted is the number of members that it takes to outvote this machine's clock.
	clockMembersWanted = 2
	// Requests go to the members in turn, but other calls take turns too, and the store may have only one.
	clockRequestsMax = 6
	// No clock shows a later time than timeMaxMs, in the year 6429. The bound keeps sums of times from overflowing.
	timeMaxMs = 1 << 47
)

// clockCheck is the result of comparing the wall clock with those of the members (J-8).
type clockCheck struct {
	started instant
	// startedMs is the wall clock at that instant.
	startedMs int64
	// offsetMs is what to add to the wall clock; 0 unless it is wrong.
	offsetMs int64
}

// steadyMs returns what the wall clock would show if nobody had set it since the check.
func (c *clockCheck) steadyMs() int64 { return c.startedMs + c.started.age().Milliseconds() }

func (c *clockCheck) hasStepped(wallMs int64) bool { return abs(wallMs-c.steadyMs()) > clockStepMaxMs }

func abs(number int64) int64 { return max(number, -number) }

func (s *Store) wallMs() int64 { return s.options.WallClock().UnixMilli() }

// NowMs returns the time in milliseconds since 1970, as corrected by the last [Store.CheckClock]. A step of the wall clock
// counts only after the next check.
func (s *Store) NowMs() int64 {
	wallMs := s.wallMs()
	switch check := s.clockCheck.Load(); {
	case check == nil:
		return wallMs
	case check.hasStepped(wallMs):
		return check.steadyMs() + check.offsetMs
	default:
		return wallMs + check.offsetMs
	}
}

// WitnessTime notes a time that has passed according to a stored record. It breaks the tie with a lone member in later
// checks.
func (s *Store) WitnessTime(passedMs int64) {
	// A record from the future says nothing in favor of this machine's clock.
	if passedMs > s.wallMs()+SkewMaxMs {
		return
	}
	for {
		latestMs := s.witnessedMs.Load()
		if s.witnessedMs.CompareAndSwap(latestMs, max(latestMs, passedMs)) {
			return
		}
	}
}

// CheckClock compares the clocks if that is due. key is any key that the user may read. It fails only in an outage, and
// if the store refuses the user.
func (s *Store) CheckClock(ctx context.Context, key string) (err error) {
	last := s.clockCheck.Load()
	if last != nil && last.started.age() < clockCheckInterval && !last.hasStepped(s.wallMs()) {
		return nil
	}

	check := &clockCheck{started: instantNow(), startedMs: s.wallMs()}
	if check.offsetMs, err = s.measureOffset(ctx, key, check); err != nil {
		return err
	}

	previous := s.clockCheck.Swap(check)
	wasWrong := previous != nil && previous.offsetMs != 0
	isWrong := check.offsetMs != 0
	if isWrong && !wasWrong {
		const text = "clock differs from the store's, using the store's time until you fix one of them"
		s.Logger().Warn(text, "ahead_ms", -check.offsetMs)
	} else if wasWrong && !isWrong {
		s.Logger().Warn("using this machine's clock again")
	}
	return nil
}

// measureOffset returns the median among this machine's clock and those of the members, as an offset from the former. Of
// two clocks the earlier one wins, because a late tick can still run, while an early one can't be taken back.
func (s *Store) measureOffset(ctx context.Context, key string, own *clockCheck) (int64, error) {
	byMember := map[uint64]int64{}
	for range clockRequestsMax {
		sentMs := own.steadyMs()
		memberID, memberMs, err := s.memberTime(ctx, key)
		if IsOutage(err) || IsRefusal(err) || (err != nil && ctx.Err() != nil) {
			return 0, err
		}
		if memberMs <= 0 || memberMs >= timeMaxMs {
			return 0, nil // etcd doesn't tell its time.
		}

		// The member has read its clock at some point during the call.
		offsetMs := memberMs - min(max(memberMs, sentMs), own.steadyMs())
		if abs(offsetMs) <= SkewMaxMs {
			return 0, nil
		}
		byMember[memberID] = offsetMs
		if len(byMember) == clockMembersWanted {
			break
		}
	}

	offsets := slices.AppendSeq([]int64{0}, maps.Values(byMember))
	slices.Sort(offsets)
	medianMs := offsets[(len(offsets)-1)/2]

	isTie := len(byMember) < clockMembersWanted
	isMemberBehind := own.steadyMs()+medianMs+SkewMaxMs < s.witnessedMs.Load()
	if isTie && isMemberBehind {
		return 0, nil
	}
	return medianMs, nil
}

func (s *Store) memberTime(ctx context.Context, key string) (memberID uint64, nowMs int64, err error) {
	const nowField = 4
	// No key has a version at the first revision, so the response carries only the time.
	response, err := s.ReadVersion(ctx, key, 1)
	if err != nil {
		return 0, 0, err
	}

	// All responses begin with the header, and this one has no other field.
	var headed pb.LeaseRevokeResponse
	if err := proto.Unmarshal(response, &headed); err != nil {
		return 0, 0, err
	}
	return headed.GetHeader().GetMemberId(), int64(NumberField(response, nowField)), nil
}
