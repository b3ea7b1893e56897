package eval

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// maxVersions is the number of directories in the cache. A version of a flake has two, and one more for each override.
const maxVersions = 64

// cacheFormat must grow when a stored answer gets another form or meaning. A change of the modules needs no new one.
const cacheFormat = 2

// cache is a directory with the answers about one version of a flake. The empty string stores nothing.
// Any entry may be missing or damaged, which only causes an evaluation. So writes are not synced, and their errors are dropped.
type cache string

func hashOf(values ...any) string {
	text, _ := json.Marshal(values) // all callers pass plain data
	return fmt.Sprintf("%x", sha256.Sum256(text))
}

// openCache returns the cache for a key below root, and deletes those that were not opened for the longest time.
func openCache(root string, key ...any) cache {
	if root == "" {
		return ""
	}

	dir := filepath.Join(root, hashOf(cacheFormat, key))
	now := time.Now()
	if os.Chtimes(dir, now, now) == nil {
		return cache(dir)
	}
	if os.MkdirAll(dir, 0o700) != nil {
		return ""
	}
	removeOldest(root)
	return cache(dir)
}

func removeOldest(root string) {
	entries, _ := os.ReadDir(root)
	var dirs []os.FileInfo
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil {
			dirs = append(dirs, info)
		}
	}

	slices.SortFunc(dirs, func(a, b os.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	for _, dir := range dirs[min(len(dirs), maxVersions):] {
		_ = os.RemoveAll(filepath.Join(root, dir.Name()))
	}
}

// get reports whether the cache has an answer, and decodes it into result.
func (c cache) get(question, result any) bool {
	if c == "" {
		return false
	}
	text, err := os.ReadFile(filepath.Join(string(c), hashOf(question)))
	return err == nil && json.Unmarshal(text, result) == nil
}

func (c cache) put(question, answer any) {
	text, err := json.Marshal(answer)
	if c == "" || err != nil {
		return
	}

	// Another command may write the same answer at the same time.
	f, err := os.CreateTemp(string(c), "new-")
	if err != nil {
		return
	}
	_, writeErr := f.Write(text)
	if f.Close() == nil && writeErr == nil {
		_ = os.Rename(f.Name(), filepath.Join(string(c), hashOf(question)))
	}
}
