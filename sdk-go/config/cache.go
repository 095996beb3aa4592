package config

import (
	"encoding/base64"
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
	"github.com/folkmoot/folkmoot/sdk-go/internal/items"
)

const (
	cacheFormat = 2
	// cacheBytesMax limits the file for each namespace. It leaves room for Base64 and for ciphertexts.
	cacheBytesMax = 4 * items.TreeBytesMax
)

var errDamagedCache = errors.New("file is truncated, damaged or in another format")

// diskCache stores the last accepted configuration, in the format of the other SDKs (CF-6). Its directory has one
// folder for each cluster.
type diskCache struct {
	dir        string
	namespaces []string
	keyPrefix  string
	profiles   []string
	// endpoints select among the files of several clusters, because the id is unknown until the store responds.
	endpoints []string
}

// cached is the content of a cache file.
type cached struct {
	content
	clusterID uint64
	// hasPassedCheck is set by a reader in a rolling restart. Other readers cache all that is valid.
	hasPassedCheck bool
}

type cacheFile struct {
	Format    int    `json:"format"`
	ClusterID string `json:"cluster_id"`
	Revision  int64  `json:"revision"`
	SHA256    string `json:"sha256"`
	Content   struct {
		Endpoints []string                     `json:"endpoints"`
		Prefix    string                       `json:"prefix"`
		Layers    map[string]map[string][]byte `json:"layers"`
	} `json:"content"`
	Releases       []int64 `json:"releases,omitempty"`
	HasPassedCheck bool    `json:"has_passed_check"`
}

// fileName returns the last namespace, with a hash if there are other namespaces, profiles or a key prefix.
func (c *diskCache) fileName() string {
	name := c.namespaces[len(c.namespaces)-1]
	if name != filepath.Base(name) || isPlain(name) {
		name = "keys"
	} else if c.keyPrefix == "" && len(c.namespaces) == 1 && len(c.profiles) == 0 {
		return name + ".json"
	}

	selection := strings.Join(c.namespaces, "/") + "/" + c.keyPrefix
	for _, profile := range c.profiles {
		selection += "\x00" + profile
	}
	return name + "@" + hashHex([]byte(selection))[:cachefiles.NameHashChars] + ".json"
}

func (c *diskCache) write(entry *cached) error {
	file := cacheFile{
		Format:         cacheFormat,
		ClusterID:      strconv.FormatUint(entry.clusterID, 16),
		Revision:       entry.revision,
		Releases:       entry.releases,
		HasPassedCheck: entry.hasPassedCheck,
	}
	file.Content.Endpoints = c.endpoints
	file.Content.Prefix = base64.StdEncoding.EncodeToString([]byte(c.keyPrefix))
	file.Content.Layers = map[string]map[string][]byte{}
	for namespace, stored := range entry.layers {
		file.Content.Layers[namespace] = map[string][]byte{}
		for path, value := range stored {
			file.Content.Layers[namespace][path] = []byte(value)
		}
	}
	file.SHA256 = hashHex(encode(file.Content))
	return cachefiles.Replace(filepath.Join(c.dir, file.ClusterID), c.fileName(), encode(file))
}

// foundFile is a valid file of this configuration.
type foundFile struct {
	cached
	modified         time.Time
	listsOwnEndpoint bool
}

// read returns the newest valid file, or nil. Of several, only those count that list one of the client's endpoints.
func (c *diskCache) read() *cached {
	files, _ := c.loadAll()
	if len(files) > 1 {
		files = slices.DeleteFunc(files, func(file *foundFile) bool { return !file.listsOwnEndpoint })
	}
	if len(files) == 0 {
		return nil
	}
	return &slices.MaxFunc(files, func(a, b *foundFile) int { return a.modified.Compare(b.modified) }).cached
}

// loadAll returns the valid files of all clusters, and the fault of an unusable one.
func (c *diskCache) loadAll() (files []*foundFile, fault error) {
	paths, _ := cachefiles.Find(c.dir, c.fileName()) // The next write reports an unusable directory.
	for _, path := range paths {
		if file, err := c.load(path); err != nil {
			fault = fmt.Errorf("cache cannot be used: %w file=%q", err, path)
		} else if file != nil {
			files = append(files, file)
		}
	}
	return files, fault
}

// load returns nil without an error if there is no file.
func (c *diskCache) load(path string) (*foundFile, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, nil
	}
	var file cacheFile
	text, err := cachefiles.ReadRegular(path, cacheBytesMax*int64(len(c.namespaces)))
	if err != nil {
		return nil, err
	}
	if json.Unmarshal(text, &file) != nil {
		return nil, errDamagedCache
	}
	clusterID, err := strconv.ParseUint(file.ClusterID, 16, 64)
	isIntact := err == nil && file.Format == cacheFormat && file.SHA256 == hashHex(encode(file.Content))
	if !isIntact || file.Content.Prefix != base64.StdEncoding.EncodeToString([]byte(c.keyPrefix)) {
		return nil, errDamagedCache
	}

	stored := content{layers: layers{}, revision: file.Revision, releases: make([]int64, len(c.namespaces))}
	copy(stored.releases, file.Releases)
	for _, namespace := range c.namespaces {
		values, exists := file.Content.Layers[namespace]
		if !exists {
			return nil, errDamagedCache
		}
		stored.layers[namespace] = itemSet{}
		for path, value := range values {
			stored.layers[namespace][path] = string(value)
		}
	}

	isOwn := func(endpoint string) bool { return slices.Contains(c.endpoints, endpoint) }
	return &foundFile{
		cached:           cached{stored, clusterID, file.HasPassedCheck},
		modified:         info.ModTime(),
		listsOwnEndpoint: slices.ContainsFunc(file.Content.Endpoints, isOwn),
	}, nil
}
