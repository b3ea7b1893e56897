package nix

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/blixard/blixard/nixflake"
)

const lockFile = "flake.lock"

// job is a Request with its lock file, cache key and log.
type job struct {
	request Request
	// given is the flake.lock in the order's files. lock is the one to build with: that of an earlier
	// build, or else given.
	lock, given string
	key         string
	log         *sink
	// acceptsAnyPath is set by Fetch. Other jobs require a runner.
	acceptsAnyPath bool
}

func (b *Builder) newJob(req Request) *job {
	j := &job{request: req, log: newSink(req.Log)}
	if i := slices.IndexFunc(req.Files, isLock); i >= 0 {
		j.given = req.Files[i].Text
	}

	j.lock = j.given
	if earlier := req.Want.GetLocked(); earlier != "" && !req.Fresh {
		j.lock = earlier
	}
	j.key = j.keyWith(b.system, j.lock)
	return j
}

// wantedPath returns the store path that the job may copy instead of building, or "".
func (j *job) wantedPath() string {
	if j.request.Fresh {
		return ""
	}
	return j.request.Want.GetStorePath()
}

// sourceAddresses returns the hosts that have the job's derivation.
func (j *job) sourceAddresses() []string {
	if j.request.Source == "" {
		return nil
	}
	return []string{j.request.Source}
}

// holderAddresses returns the hosts that have the wanted path.
func (j *job) holderAddresses() []string {
	if j.request.Derivation != "" || slices.Contains(j.request.Addresses, j.request.Source) {
		return j.request.Addresses
	}
	return slices.Concat(j.request.Addresses, j.sourceAddresses())
}

// checkResult returns an error if the job requires a runner, and a path is not one.
func (j *job) checkResult(r *heldPath) error {
	if j.acceptsAnyPath {
		return nil
	}
	return r.checkIsRunner()
}

func isLock(f nixflake.File) bool { return f.Path == lockFile }

// flightID returns a string that is equal for jobs that can share a flight.
func (j *job) flightID() string {
	key := j.key
	if len(j.request.Files) == 0 { // the name of the VM does not matter then
		key = j.request.Derivation
	}
	return fmt.Sprintf("%s %t %t %s", key, j.request.Fresh, j.acceptsAnyPath, j.wantedPath())
}

// keyWith returns the job's cache key for a system and lock file. The key is a hash of all input to
// Nix.
func (j *job) keyWith(system, lock string) string {
	files := slices.DeleteFunc(slices.Clone(j.request.Files), isLock)
	if lock != "" {
		files = append(files, nixflake.File{Path: lockFile, Text: lock})
	}
	slices.SortFunc(files, func(a, b nixflake.File) int { return cmp.Compare(a.Path, b.Path) })

	// Length prefixes make the encoding unambiguous.
	hash := sha256.New()
	add := func(s string) { fmt.Fprintf(hash, "%d:%s", len(s), s) }
	add("blixard runner 1")
	add(system)
	add(j.request.Name)
	for _, file := range files {
		add(file.Path)
		add(file.Text)
		add(file.Digest)
	}
	return hex.EncodeToString(hash.Sum(nil))
}
