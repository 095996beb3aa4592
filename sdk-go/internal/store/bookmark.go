package store

import (
	"cmp"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
)

const bookmarkBytesMax = 128

// bookmark names the newest write that a watch stream knows of. A member that has lost this write refuses the next
// stream, whatever its revision is by now (decision 78). etcd has no bookmarks.
type bookmark string

// update keeps the bookmark of a response, if it has one that fits into a header.
func (b *bookmark) update(response *pb.WatchResponse) {
	text := response.CancelReason
	if response.Canceled || text == "" || len(text) > bookmarkBytesMax {
		return
	}
	if !strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
		*b = bookmark(text)
	}
}

// header returns the name and value that ask a member to verify this bookmark, and to send further ones.
func (b *bookmark) header() []string {
	return []string{"folkmoot-bookmark", cmp.Or(string(*b), "none")}
}

// isRollback reports whether a member has refused the bookmark of a stream.
func (f *failure) isRollback() bool {
	return f.status == codes.Aborted && strings.HasPrefix(f.err.Message, "folkmoot: store was rolled back")
}
