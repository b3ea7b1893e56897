package nix

import (
	"context"
	"crypto/sha1"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
)

// runner is a store path with a GC root here. The exported fields are stored in runner.json.
type runner struct {
	Path         string `json:"path"`
	ClosureBytes uint64 `json:"closureBytes"`
	Hypervisor   string `json:"hypervisor"`
	Packages     string `json:"packages,omitempty"`
	// Registered is the symlink in Nix's gcroots/auto that points to the root, or "" if unknown.
	Registered string `json:"registered,omitempty"`
	// Keys maps each cache key of the runner to the lock file that its build produced.
	Keys map[string]string `json:"keys"`
	UIDs []string          `json:"uids"` // the holders, sorted

	dir     string
	busy    int  // flights and exports that use the runner
	changed bool // runner.json is out of date
}

const (
	rootLink   = "root"
	runnerFile = "runner.json"
)

func (b *Builder) runnersRoot() string { return filepath.Join(b.cfg.Dir, "runners") }
func (b *Builder) workRoot() string    { return filepath.Join(b.cfg.Dir, "work") }
func (b *Builder) homeDir() string     { return filepath.Join(b.cfg.Dir, "home") }

func (r *runner) toProto(locked string) *logv1.Runner {
	h, _ := hypervisorNamed(r.Hypervisor)
	return &logv1.Runner{
		StorePath: r.Path, ClosureBytes: r.ClosureBytes, Hypervisor: h, Locked: locked,
		Stays: WhyNotMigratable(r.Path), Packages: r.Packages, HostShares: hostShares(r.Path), NeedsKvm: NeedsKVM(r.Path),
	}
}

// ifValid returns r if its root, registration and store path still exist, and otherwise nil.
func (b *Builder) ifValid(r *runner) *runner {
	if r == nil || !isLinkTo(filepath.Join(r.dir, rootLink), r.Path) {
		return nil
	}
	if r.Registered != "" && !isLinkTo(r.Registered, filepath.Join(r.dir, rootLink)) {
		return nil
	}
	if _, err := os.Stat(r.Path); err != nil {
		return nil
	}
	return r
}

func isLinkTo(link, target string) bool {
	to, err := os.Readlink(link)
	return err == nil && to == target
}

// loadRunners reads the runners of an earlier Builder, repairs their roots, and removes those
// without holders.
func (b *Builder) loadRunners() error {
	names, err := os.ReadDir(b.runnersRoot())
	if err != nil {
		return fmt.Errorf("open the builder: %w", err)
	}
	// Load the oldest first, so that the newer of two runners with one key wins.
	slices.SortFunc(names, func(x, y fs.DirEntry) int { return dirNumber(x) - dirNumber(y) })
	for _, n := range names {
		b.nextDir = max(b.nextDir, dirNumber(n)+1)
		dir := filepath.Join(b.runnersRoot(), n.Name())
		r := readRunner(dir)
		if r == nil || len(r.UIDs) == 0 {
			b.cfg.Log.Info("removing an unused runner", "runner", dir)
			if err := os.RemoveAll(dir); err != nil {
				return fmt.Errorf("open the builder: %w", err)
			}
			continue
		}
		if b.ifValid(r) == nil {
			if err := b.restoreRoot(r); err != nil {
				b.cfg.Log.Warn("a runner is missing", "path", r.Path, "uids", r.UIDs, "error", err)
				if err := os.RemoveAll(dir); err != nil {
					return fmt.Errorf("open the builder: %w", err)
				}
				continue
			}
		}
		if old := b.runners[r.Path]; old != nil {
			// A crash interrupted addRunner. The newer directory has all holders and keys.
			if err := os.RemoveAll(old.dir); err != nil {
				return fmt.Errorf("open the builder: %w", err)
			}
		}
		b.runners[r.Path] = r
		for k := range r.Keys {
			b.keys[k] = r
		}
	}
	return nil
}

func dirNumber(e fs.DirEntry) int {
	n, _ := strconv.Atoi(e.Name())
	return n
}

func readRunner(dir string) *runner {
	b, err := os.ReadFile(filepath.Join(dir, runnerFile))
	if err != nil {
		return nil
	}
	r := &runner{}
	if err := json.Unmarshal(b, r); err != nil || !isStorePath(r.Path) {
		return nil
	}
	if _, ok := hypervisorNamed(r.Hypervisor); !ok {
		return nil
	}
	if r.Keys == nil {
		r.Keys = map[string]string{}
	}
	r.dir = dir
	return r
}

// saveFile writes runner.json atomically.
func (r *runner) saveFile() error {
	b, err := json.Marshal(r)
	if err == nil {
		err = durable.WriteFile(filepath.Join(r.dir, runnerFile), b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("record the runner %s: %w", r.Path, wrapDiskFull(err))
	}
	r.changed = false
	return nil
}

// wrapDiskFull wraps an out-of-space error in ErrFull.
func wrapDiskFull(err error) error {
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return fmt.Errorf("%w: free disk space for the data directory: %w", ErrFull, err)
	}
	return err
}

// newRoot creates the directory for a new runner and its root.
func (b *Builder) newRoot() (dir string, err error) {
	b.mu.Lock()
	dir = filepath.Join(b.runnersRoot(), strconv.Itoa(b.nextDir))
	b.nextDir++
	b.mu.Unlock()
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", fmt.Errorf("create a Nix root for a runner: %w", wrapDiskFull(err))
	}
	return dir, nil
}

// realiseRoot builds, substitutes or finds a store path or derivation output, and adds a GC root.
// The results are the new runner directory and the store path.
func (b *Builder) realiseRoot(ctx context.Context, c command, what string, options ...string) (dir, path string, err error) {
	if dir, err = b.newRoot(); err != nil {
		return "", "", err
	}
	link := filepath.Join(dir, rootLink)
	c.program = b.tools.store
	c.args = append([]string{"--realise", what, "--add-root", link}, options...)
	if _, err = b.commandOutput(ctx, c); err == nil {
		path, err = os.Readlink(link)
	}
	if err == nil && !isStorePath(path) {
		err = fmt.Errorf("%s: the Nix root refers to %q, which is not a store path", c.what, path)
	}
	if err != nil {
		os.RemoveAll(dir)
		return "", "", err
	}
	return dir, path, nil
}

// restoreRoot recreates a lost GC root.
func (b *Builder) restoreRoot(r *runner) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	link := filepath.Join(r.dir, rootLink)
	c := command{what: "root " + r.Path, program: b.tools.store,
		args: []string{"--realise", r.Path, "--add-root", link, "--option", "substitute", "false"}}
	if _, err := b.commandOutput(ctx, c); err != nil {
		return err
	}
	r.Registered = b.findAutoRoot(link)
	return r.saveFile()
}

// findAutoRoot returns the symlink in gcroots/auto that registers link, or "".
func (b *Builder) findAutoRoot(link string) string {
	state := "/nix/var/nix"
	for _, e := range b.commandEnv() {
		if dir, ok := strings.CutPrefix(e, "NIX_STATE_DIR="); ok && dir != "" {
			state = dir
		}
	}
	sum := sha1.Sum([]byte(link))
	auto := filepath.Join(state, "gcroots", "auto", nixBase32(sum[:]))
	if isLinkTo(auto, link) {
		return auto
	}
	return ""
}

// nix32 are the digits of Nix's own base 32.
const nix32 = "0123456789abcdfghijklmnpqrsvwxyz"

func nixBase32(b []byte) string {
	var s strings.Builder
	for n := (len(b)*8 - 1) / 5; n >= 0; n-- {
		i := n * 5 / 8
		j := n * 5 % 8
		c := b[i] >> j
		if i+1 < len(b) {
			c |= b[i+1] << (8 - j)
		}
		s.WriteByte(nix32[c&0x1f])
	}
	return s.String()
}

// addRunner registers a newly rooted runner, or returns the existing one with the same path. The
// caller must decrement the result's busy count.
func (b *Builder) addRunner(found *runner) (*runner, error) {
	found.Registered = b.findAutoRoot(filepath.Join(found.dir, rootLink))
	b.mu.Lock()
	defer b.mu.Unlock()
	old := b.runners[found.Path]
	if b.ifValid(old) != nil {
		os.RemoveAll(found.dir)
		old.busy++
		return old, nil
	}
	found.Keys = map[string]string{}
	if old != nil { // the old root was lost, so replace it
		found.UIDs = old.UIDs
		found.Keys = old.Keys
		found.busy = old.busy
		if err := found.saveFile(); err != nil {
			os.RemoveAll(found.dir)
			return nil, err
		}
		os.RemoveAll(old.dir)
		for k := range found.Keys {
			b.keys[k] = found
		}
	}
	found.busy++
	b.runners[found.Path] = found
	return found, nil
}

// setKey makes r the cached result for a key. The next addHolders saves r.
func (b *Builder) setKey(r *runner, key, locked string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	r.Keys[key] = locked
	r.changed = true
	before := b.keys[key]
	b.keys[key] = r
	if before == nil || before == r {
		return nil
	}
	delete(before.Keys, key)
	return before.saveFile()
}

// addHolders durably records that the uids need a runner. The caller holds b.mu.
func (b *Builder) addHolders(r *runner, uids ...string) error {
	before := r.UIDs
	after := append(slices.Clone(before), uids...)
	slices.Sort(after)
	r.UIDs = slices.Compact(after)
	if len(r.UIDs) == len(before) && !r.changed {
		return nil
	}
	if err := r.saveFile(); err != nil {
		r.UIDs = before
		return err
	}
	return nil
}

// releaseIfUnused removes a runner that has no holder and is not busy. The caller holds b.mu.
func (b *Builder) releaseIfUnused(r *runner) error {
	if len(r.UIDs) > 0 || r.busy > 0 || b.runners[r.Path] != r {
		return nil
	}
	delete(b.runners, r.Path)
	for k := range r.Keys {
		if b.keys[k] == r {
			delete(b.keys, k)
		}
	}
	// The rename removes the root atomically. After a crash, Open empties the work directory.
	gone, err := os.MkdirTemp(b.workRoot(), "gone-")
	if err == nil {
		err = durable.Rename(r.dir, filepath.Join(gone, "runner"))
	}
	if err == nil {
		err = os.RemoveAll(gone)
	}
	if err != nil {
		return fmt.Errorf("release %s: %w", r.Path, err)
	}
	return nil
}

// SetRoots sets the paths that a uid holds, and releases its others. Nix may collect a path without
// holders. A call without paths releases everything.
//
// Otherwise the uid's newest Build result is also kept, until a Hold names it. So a build that
// finishes concurrently with Hold is not lost.
//
// A path without a root gets one if it is in the store. A missing path gives ErrNotHeld, and the
// other changes still apply.
func (b *Builder) SetRoots(uid string, paths ...string) error {
	if !isSafeName(uid) {
		return fmt.Errorf("nix: %.80q is not a valid uid", uid)
	}
	var problems []error
	for _, p := range paths {
		problems = append(problems, b.addRoot(uid, p))
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(paths) == 0 || slices.Contains(paths, b.latest[uid]) {
		delete(b.latest, uid)
	}
	for path, r := range b.runners {
		i, found := slices.BinarySearch(r.UIDs, uid)
		if !found || slices.Contains(paths, path) || path == b.latest[uid] {
			continue
		}
		r.UIDs = slices.Delete(r.UIDs, i, i+1)
		if len(r.UIDs) > 0 || r.busy > 0 {
			problems = append(problems, r.saveFile())
			continue
		}
		problems = append(problems, b.releaseIfUnused(r))
	}
	return errors.Join(problems...)
}

// addRoot adds uid to the holders of a path, and roots the path if necessary.
func (b *Builder) addRoot(uid, path string) error {
	if !isStorePath(path) {
		return fmt.Errorf("%w: %.120q is not a store path", ErrNotHeld, path)
	}
	b.mu.Lock()
	r := b.ifValid(b.runners[path])
	if r == nil {
		b.mu.Unlock()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		dir, got, err := b.realiseRoot(ctx, command{what: "root " + path}, path, "--option", "substitute", "false")
		if err == nil {
			r, err = b.inspectRoot(ctx, nil, dir, got, nil)
		}
		if err != nil {
			return fmt.Errorf("%w: %w", ErrNotHeld, err)
		}
		b.mu.Lock()
		r.busy--
	}
	defer b.mu.Unlock()
	if err := b.addHolders(r, uid); err != nil {
		return errors.Join(err, b.releaseIfUnused(r))
	}
	return nil
}

// Roots returns the sorted paths that each uid holds.
func (b *Builder) Roots() map[string][]string {
	b.mu.Lock()
	defer b.mu.Unlock()
	all := map[string][]string{}
	for path, r := range b.runners {
		for _, uid := range r.UIDs {
			all[uid] = append(all[uid], path)
		}
	}
	for _, paths := range all {
		slices.Sort(paths)
	}
	return all
}
