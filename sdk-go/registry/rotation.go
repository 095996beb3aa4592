package registry

import "container/heap"

// period is far above the greatest weight, so that rounding doesn't change a share.
const period = 1 << 62

// rotation is the weighted round robin, as a heap of each candidate's next turn (LB-1).
//
// On a virtual clock, a candidate is due as often in each period as its weight says, at equal distances, and the earliest
// one is next. Candidates begin at different phases, which spreads those of equal weight. The last turn is the only
// state that outlives a change of the candidates, so frequent changes favour none of them.
type rotation []turn

// tick is the time of a turn. Its candidate breaks the tie between turns at the same time.
type tick struct {
	round     uint64
	offset    uint64
	candidate int
}

type turn struct {
	tick
	phase  uint64
	stride uint64
	weight uint64
	// taken counts the turns in this period, which keeps the rounding of stride from adding up.
	taken uint64
}

func (t *turn) skip(turns uint64) {
	t.taken += turns
	if t.taken >= t.weight {
		t.taken = 0
		t.round++
	}
	t.offset = t.phase + t.taken*t.stride
}

// newRotation continues after the last turn. No weight may be 0.
func newRotation(hosts []*host, last tick) rotation {
	turns := make(rotation, len(hosts))
	for index, h := range hosts {
		t := &turns[index]
		t.candidate = index
		t.weight = uint64(h.weight)
		t.stride = period / t.weight
		t.phase = t.stride / uint64(2*len(hosts)) * uint64(2*index+1)

		earliest := last.offset
		if index <= last.candidate {
			earliest++
		}
		t.skip((max(earliest, t.phase) - t.phase + t.stride - 1) / t.stride)
	}
	heap.Init(&turns)
	return turns
}

// advance returns the next turn.
func (r *rotation) advance() tick {
	first := &(*r)[0]
	next := first.tick
	first.skip(1)
	heap.Fix(r, 0)
	return next
}

func (r rotation) Len() int      { return len(r) }
func (r rotation) Swap(i, j int) { r[i], r[j] = r[j], r[i] }

func (r rotation) Less(i, j int) bool {
	a := &r[i]
	b := &r[j]
	if a.round != b.round {
		return a.round < b.round
	}
	return a.offset < b.offset || (a.offset == b.offset && a.candidate < b.candidate)
}

// Push and Pop complete heap.Interface.
func (r *rotation) Push(added any) { *r = append(*r, added.(turn)) }

func (r *rotation) Pop() any {
	last := (*r)[len(*r)-1]
	*r = (*r)[:len(*r)-1]
	return last
}
