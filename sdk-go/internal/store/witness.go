package store

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

const (
	witnessMethod = "/folkmootpb.Witness/SilentMembers"
	// witnessDelay saves the call for a short watch, such as that of a lock waiter.
	witnessDelay    = 500 * time.Millisecond
	witnessPauseMax = 30 * time.Second
	// pollInterval separates the checks on etcd. It is etcd's limit for pings, which would miss a hung disk or a partition.
	pollInterval = 5 * time.Second
)

// followWitness has m, whose id is memberID, checked whenever another member reports it as silent (W-7).
//
// A stream that only receives can't tell a hung member from an idle store. The other members can, so the client keeps a
// call open at one of them, which costs no traffic.
func (s *Store) followWitness(ctx context.Context, m *member, memberID uint64, half int) {
	backoff := Backoff{First: witnessDelay, Max: witnessPauseMax}
	for pause := witnessDelay; Sleep(ctx, pause) == nil; pause = backoff.Next() {
		// DNS may add a member later.
		witness := s.pool.pickWitness(m, half)
		if witness == nil {
			continue
		}
		hasOpened := s.listen(ctx, witness, func(id uint64) {
			if id == memberID {
				s.beginCheck(m, true)
			}
		})
		if hasOpened {
			backoff.Reset()
		}
	}
}

// listen passes on the reports of a witness until its call ends. It returns whether the witness has accepted the call.
func (s *Store) listen(ctx context.Context, witness *member, report func(id uint64)) bool {
	channel, err := s.acquireLink(witness)
	if err != nil {
		return false
	}
	defer channel.release()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.Go(func(context.Context) {
		s.pool.untilJudged(ctx, witness, silent)
		cancel()
	})

	opening := time.AfterFunc(lateAfter, func() { s.doubt(witness) })
	defer opening.Stop()
	reports, err := channel.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, witnessMethod, grpc.WaitForReady(false))
	if err != nil || reports.SendMsg(&emptypb.Empty{}) != nil || reports.CloseSend() != nil {
		return false
	}
	// A refused call has no headers.
	if headers, _ := reports.Header(); headers == nil {
		return false
	}
	opening.Stop()
	s.responded(witness)

	// This message has the same field as a report.
	var id wrapperspb.UInt64Value
	for reports.RecvMsg(&id) == nil {
		report(id.Value)
	}
	return true
}

// pollMember has a member of etcd, which has no witnesses, checked at intervals.
func (s *Store) pollMember(ctx context.Context, m *member) {
	for Sleep(ctx, pollInterval) == nil {
		s.doubt(m)
	}
}

// pickWitness returns a random witness for m, and no suspect unless all are. It leaves the round robin as it is.
//
// Five members survive two failures, so they need two witnesses. Each half then picks among half of the others.
func (p *pool) pickWitness(m *member, half int) *member {
	p.mu.Lock()
	defer p.mu.Unlock()
	witnessCount := 1
	if len(p.members) >= 5 {
		witnessCount = 2
	}

	var others []*member
	for position, other := range slices.DeleteFunc(slices.Clone(p.members), func(other *member) bool { return other == m }) {
		if position%witnessCount == half {
			others = append(others, other)
		}
	}
	if len(others) == 0 {
		return nil
	}
	rand.Shuffle(len(others), func(a, b int) { others[a], others[b] = others[b], others[a] })
	return slices.MinFunc(others, func(a, b *member) int { return int(a.verdict - b.verdict) })
}
