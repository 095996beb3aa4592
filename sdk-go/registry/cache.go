package registry

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/cachefiles"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	cacheFormat = 1
	bootIDFile  = "/proc/sys/kernel/random/boot_id"
	// Clocks that differ by at most clockSkewMax agree.
	clockSkewMax = 10 * time.Second
)

var (
	errDamagedCache = errors.New("file is truncated or damaged")
	errNoCache      = errors.New("no file for this service and these endpoints")
)

// stamp is a point in time on two clocks, so that its age is known to another process, and no step of one clock lowers
// it.
type stamp struct {
	WallMs int64 `json:"wall_ms"`
	// BootID identifies one boot of one machine. It is empty if the system has no such id.
	BootID string `json:"boot_id"`
	BootMs int64  `json:"boot_ms"`
}

func stampNow() stamp {
	now := stamp{WallMs: time.Now().UnixMilli(), BootMs: store.SinceBoot().Milliseconds()}
	if id, err := os.ReadFile(bootIDFile); err == nil && now.BootMs > 0 {
		now.BootID = strings.TrimSpace(string(id))
	}
	return now
}

// age returns the greater age by the two clocks. It is unknown if only the wall clock can tell, and was set back.
func (s stamp) age(now stamp) (age time.Duration, isKnown bool) {
	age = time.UnixMilli(now.WallMs).Sub(time.UnixMilli(s.WallMs))
	if s.BootID != "" && s.BootID == now.BootID && s.BootMs <= now.BootMs {
		return max(age, time.UnixMilli(now.BootMs).Sub(time.UnixMilli(s.BootMs))), true
	}
	return max(age, 0), age >= -clockSkewMax
}

func (s stamp) String() string { return time.UnixMilli(s.WallMs).UTC().Format(time.RFC3339) }

// A cache file has two lines of JSON, as in the other SDKs: cacheHeader, and then cacheContent.
type cacheHeader struct {
	Format int `json:"format"`
	// SHA256 covers the second line.
	SHA256 string `json:"sha256"`
}

// cacheContent has the records of a service or a namespace as the store does, before any filter.
type cacheContent struct {
	ClusterID string `json:"cluster_id"`
	// Endpoints identify the cluster while the store doesn't tell its id.
	Endpoints []string `json:"endpoints"`
	Selection string   `json:"selection"`
	Revision  int64    `json:"revision"`
	// CurrentAt is when the records were last known to be current.
	CurrentAt stamp          `json:"current_at"`
	Records   []cachedRecord `json:"records"`
}

type cachedRecord struct {
	Key   string `json:"key"`
	Value string `json:"value"`
	Lease int64  `json:"lease"`
	// MaxAgeMs is, for an expired instance, the age at which it goes out of use.
	MaxAgeMs *int64 `json:"max_age_ms,omitempty"`
}

// instanceCache finds the file of one service, or of a whole namespace.
type instanceCache struct {
	dir       string
	maxAge    time.Duration
	selection string
	endpoints []string
	bytesMax  int64
}

func hashHex(text string) string {
	hash := sha256.Sum256([]byte(text))
	return hex.EncodeToString(hash[:])
}

// cacheSelection returns the hash that names a file. The key prefix includes the environment.
func cacheSelection(keyPrefix, namespace, service string) string {
	return hashHex(hashHex(keyPrefix) + hashHex(namespace) + hashHex(service))
}

func clusterText(id uint64) string { return strconv.FormatUint(id, 16) }

func (c *instanceCache) fileName() string {
	return "instances@" + c.selection[:cachefiles.NameHashChars] + ".jsonl"
}

func (c *instanceCache) write(clusterID uint64, revision int64, currentAt stamp, records []cachedRecord) error {
	// Other SDKs read an empty list, but not null.
	records = append([]cachedRecord{}, records...)
	content := cacheContent{clusterText(clusterID), c.endpoints, c.selection, revision, currentAt, records}
	body := jsonText(content)
	header := jsonText(cacheHeader{cacheFormat, hashHex(body)})
	return cachefiles.Replace(filepath.Join(c.dir, content.ClusterID), c.fileName(), []byte(header+"\n"+body+"\n"))
}

// read returns the youngest content of this cluster with its age, or why there is none. A clusterID of 0 is unknown.
func (c *instanceCache) read(clusterID uint64, now stamp) (youngest *cacheContent, leastAge time.Duration, fault error) {
	paths, err := cachefiles.Find(c.dir, c.fileName())
	if err != nil {
		return nil, 0, err
	}

	fault = fmt.Errorf("%w dir=%q", errNoCache, c.dir)
	for _, path := range paths {
		content, err := c.load(path)
		if err != nil {
			fault = fmt.Errorf("%w file=%q", err, path)
			continue
		}
		if !c.isOwn(content, clusterID) {
			continue
		}

		switch age, isKnown := content.CurrentAt.age(now); {
		case !isKnown:
			fault = fmt.Errorf("file is from the future, check the clock current_at=%s file=%q", content.CurrentAt, path)
		case age >= c.maxAge:
			fault = fmt.Errorf("instances are too old current_at=%s max_age=%s file=%q", content.CurrentAt, c.maxAge, path)
		case youngest == nil || age < leastAge:
			youngest = content
			leastAge = age
		}
	}
	if youngest == nil {
		return nil, 0, fault
	}
	return youngest, leastAge, nil
}

func (c *instanceCache) load(path string) (*cacheContent, error) {
	text, err := cachefiles.ReadRegular(path, c.bytesMax)
	if err != nil {
		return nil, err
	}

	var header cacheHeader
	first, body, hasBody := bytes.Cut(text, []byte("\n"))
	if !hasBody || json.Unmarshal(first, &header) != nil {
		return nil, errDamagedCache
	}
	if header.Format != cacheFormat {
		return nil, fmt.Errorf("file is from another release format=%d supported=%d", header.Format, cacheFormat)
	}

	var content cacheContent
	body = bytes.TrimSpace(body)
	if header.SHA256 != hashHex(string(body)) || json.Unmarshal(body, &content) != nil {
		return nil, errDamagedCache
	}
	return &content, nil
}

func (c *instanceCache) isOwn(content *cacheContent, clusterID uint64) bool {
	if content.Selection != c.selection {
		return false
	}
	if clusterID != 0 {
		return content.ClusterID == clusterText(clusterID)
	}
	return slices.ContainsFunc(content.Endpoints, func(endpoint string) bool { return slices.Contains(c.endpoints, endpoint) })
}
