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
	return &logv1.Runner{
		StorePath:    r.Path,
		ClosureBytes: r.ClosureBytes,
		Hypervisor:   hypervisors[r.Hypervisor],
		Locked:       locked,
		Stays:        WhyNotMigratable(r.Path),
		Packages:     r.Packages,
		HostShares:   hostShares(r.Path),
		NeedsKvm:     NeedsKVM(r.Path),
	}
}

// ifValid returns r if its root, registration and store path still exist, and otherwise nil.
func (b *Builder) ifValid(r *runner) *runner {
	if r == nil {
		return nil
	}

	root := filepath.Join(r.dir, rootLink)
	if !isLinkTo(root, r.Path) {
		return nil
	}
	if r.Registered != "" && !isLinkTo(r.Registered, root) {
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
	entries, err := os.ReadDir(b.runnersRoot())
	if err != nil {
		return fmt.Errorf("open the builder: %w", err)
	}

	// Load the oldest first, so that the newer of two runners with one key wins.
	slices.SortFunc(entries, func(x, y fs.DirEntry) int { return dirNumber(x) - dirNumber(y) })
	for _, entry := range entries {
		b.nextDir = max(b.nextDir, dirNumber(entry)+1)
		if err := b.loadRunner(filepath.Join(b.runnersRoot(), entry.Name())); err != nil {
			return fmt.Errorf("open the builder: %w", err)
		}
	}
	return nil
}

// loadRunner adds the runner in dir, or removes dir if the runner is unused or lost.
func (b *Builder) loadRunner(dir string) error {
	r := readRunner(dir)
	if r == nil || len(r.UIDs) == 0 {
		b.cfg.Log.Info("removing an unused runner", "runner", dir)
		return os.RemoveAll(dir)
	}

	if b.ifValid(r) == nil {
		if err := b.restoreRoot(r); err != nil {
			b.cfg.Log.Warn("a runner is missing", "path", r.Path, "uids", r.UIDs, "error", err)
			return os.RemoveAll(dir)
		}
	}

	if old := b.runners[r.Path]; old != nil {
		// A crash interrupted addRunner. The newer directory has all holders and keys.
		if err := os.RemoveAll(old.dir); err != nil {
			return err
		}
	}

	b.runners[r.Path] = r
	for key := range r.Keys {
		b.keys[key] = r
	}
	return nil
}

// dirNumber returns the number of a runner's directory, or 0 for another name.
func dirNumber(entry fs.DirEntry) int {
	number, _ := strconv.Atoi(entry.Name())
	return number
}

// readRunner returns the runner in dir, or nil if its file is missing or invalid.
func readRunner(dir string) *runner {
	encoded, err := os.ReadFile(filepath.Join(dir, runnerFile))
	if err != nil {
		return nil
	}

	r := &runner{dir: dir}
	if err := json.Unmarshal(encoded, r); err != nil {
		return nil
	}
	if _, isSupported := hypervisors[r.Hypervisor]; !isSupported || !isStorePath(r.Path) {
		return nil
	}

	if r.Keys == nil {
		r.Keys = map[string]string{}
	}
	return r
}

// saveFile writes runner.json atomically.
func (r *runner) saveFile() error {
	encoded, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("record the runner %s: %w", r.Path, err)
	}
	if err := durable.WriteFile(filepath.Join(r.dir, runnerFile), encoded, 0o600); err != nil {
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

// discardRoot removes a directory of newRoot that is not in use. After a failure, the next Open removes it.
func discardRoot(dir string) { _ = os.RemoveAll(dir) }

// realiseRoot builds, substitutes or finds a store path or derivation output, and adds a GC root.
// The results are the new runner directory and the store path.
func (b *Builder) realiseRoot(ctx context.Context, c command, target string, options ...string) (_, _ string, err error) {
	dir, err := b.newRoot()
	if err != nil {
		return "", "", err
	}
	defer func() {
		if err != nil {
			discardRoot(dir)
		}
	}()

	link := filepath.Join(dir, rootLink)
	c.program = b.tools.store
	c.args = append([]string{"--realise", target, "--add-root", link}, options...)
	if _, err := b.commandOutput(ctx, c); err != nil {
		return "", "", err
	}

	path, err := os.Readlink(link)
	if err != nil {
		return "", "", fmt.Errorf("%s: read the Nix root: %w", c.what, err)
	}
	if !isStorePath(path) {
		return "", "", fmt.Errorf("%s: the Nix root refers to %q, which is not a store path", c.what, path)
	}
	return dir, path, nil
}

// rootTimeout limits the creation of a root for a path that is in the store.
const rootTimeout = time.Minute

// restoreRoot recreates a lost GC root.
func (b *Builder) restoreRoot(r *runner) error {
	ctx, cancel := context.WithTimeout(context.Background(), rootTimeout)
	defer cancel()

	link := filepath.Join(r.dir, rootLink)
	c := command{
		what:    "root " + r.Path,
		program: b.tools.store,
		args:    []string{"--realise", r.Path, "--add-root", link, "--option", "substitute", "false"},
	}
	if _, err := b.commandOutput(ctx, c); err != nil {
		return err
	}

	r.Registered = b.findAutoRoot(link)
	return r.saveFile()
}

// findAutoRoot returns the symlink in gcroots/auto that registers link, or "".
func (b *Builder) findAutoRoot(link string) string {
	state := "/nix/var/nix"
	for _, entry := range b.commandEnv() {
		if dir, ok := strings.CutPrefix(entry, "NIX_STATE_DIR="); ok && dir != "" {
			state = dir
		}
	}

	// Nix names the symlink after the hash of its target.
	sum := sha1.Sum([]byte(link))
	auto := filepath.Join(state, "gcroots", "auto", nixBase32(sum[:]))
	if isLinkTo(auto, link) {
		return auto
	}
	return ""
}

// addRunner registers a newly rooted runner, or returns the existing one with the same path. The
// caller must decrement the result's busy count.
func (b *Builder) addRunner(found *runner) (*runner, error) {
	found.Registered = b.findAutoRoot(filepath.Join(found.dir, rootLink))

	b.mu.Lock()
	defer b.mu.Unlock()

	r := b.runners[found.Path]
	switch {
	case r == nil:
		r = found
		r.Keys = map[string]string{}
		b.runners[r.Path] = r
	case b.ifValid(r) != nil:
		discardRoot(found.dir)
	default:
		if err := r.replaceLostRoot(found); err != nil {
			return nil, err
		}
	}

	r.busy++
	return r, nil
}

// replaceLostRoot gives a runner whose root was lost the root of found, which has the same path. The runner changes in
// place, because flights and exports may still use it. The new file is written before the old one is removed, so a
// crash loses no holder. The caller holds the Builder's mu.
func (r *runner) replaceLostRoot(found *runner) error {
	found.UIDs = r.UIDs
	found.Keys = r.Keys
	if err := found.saveFile(); err != nil {
		discardRoot(found.dir)
		return err
	}

	discardRoot(r.dir)
	r.dir = found.dir
	r.Registered = found.Registered
	return nil
}

// setKey makes r the cached result for a key. The next addHolders saves r.
func (b *Builder) setKey(r *runner, key, locked string) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	r.Keys[key] = locked
	r.changed = true
	previous := b.keys[key]
	b.keys[key] = r
	if previous == nil || previous == r {
		return nil
	}

	delete(previous.Keys, key)
	return previous.saveFile()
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

// endUse decrements the busy count of a runner, and removes the runner if it is unused then. A failure of that does
// not concern the flight or export that ends, so it is only logged. The caller holds b.mu.
func (b *Builder) endUse(r *runner) {
	r.busy--
	if err := b.releaseIfUnused(r); err != nil {
		b.cfg.Log.Warn("can't remove an unused runner", "error", err)
	}
}

func (r *runner) isUsed() bool { return len(r.UIDs) > 0 || r.busy > 0 }

// releaseIfUnused removes a runner that has no holder and is not busy. The caller holds b.mu.
func (b *Builder) releaseIfUnused(r *runner) error {
	if r.isUsed() {
		return nil
	}

	delete(b.runners, r.Path)
	for key := range r.Keys {
		if b.keys[key] == r {
			delete(b.keys, key)
		}
	}

	if err := b.removeAtomically(r.dir); err != nil {
		return fmt.Errorf("release %s: %w", r.Path, err)
	}
	return nil
}

// removeAtomically moves a runner's directory into the work directory, and removes it there. After a crash, Open
// empties the work directory.
func (b *Builder) removeAtomically(dir string) error {
	gone, err := os.MkdirTemp(b.workRoot(), "gone-")
	if err != nil {
		return err
	}
	if err := durable.Rename(dir, filepath.Join(gone, "runner")); err != nil {
		return err
	}
	return os.RemoveAll(gone)
}

// SetRoots sets the paths that a uid holds, and releases its others. Nix may collect a path without
// holders. A call without paths releases everything.
//
// Otherwise the uid's newest Build result is also kept, until a call names it. So a build that
// finishes concurrently with SetRoots is not lost.
//
// A path without a root gets one if it is in the store. A missing path gives ErrNotHeld, and the
// other changes still apply.
func (b *Builder) SetRoots(uid string, paths ...string) error {
	if !isSafeName(uid) {
		return fmt.Errorf("nix: %.80q is not a valid uid", uid)
	}

	var problems []error
	for _, path := range paths {
		problems = append(problems, b.addRoot(uid, path))
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if len(paths) == 0 || slices.Contains(paths, b.latest[uid]) {
		delete(b.latest, uid)
	}
	for path, r := range b.runners {
		isKept := slices.Contains(paths, path) || path == b.latest[uid]
		if !isKept {
			problems = append(problems, b.removeHolder(r, uid))
		}
	}
	return errors.Join(problems...)
}

// removeHolder durably records that uid no longer needs a runner, if it did. The caller holds b.mu.
func (b *Builder) removeHolder(r *runner, uid string) error {
	i, isHolder := slices.BinarySearch(r.UIDs, uid)
	if !isHolder {
		return nil
	}

	r.UIDs = slices.Delete(r.UIDs, i, i+1)
	if r.isUsed() {
		return r.saveFile()
	}
	return b.releaseIfUnused(r)
}

// addRoot adds uid to the holders of a path, and roots the path if necessary.
func (b *Builder) addRoot(uid, path string) error {
	if !isStorePath(path) {
		return fmt.Errorf("%w: %.120q is not a store path", ErrNotHeld, path)
	}

	b.mu.Lock()
	if r := b.ifValid(b.runners[path]); r != nil {
		defer b.mu.Unlock()
		return b.holdOrRelease(r, uid)
	}
	b.mu.Unlock()

	r, err := b.rootExisting(path)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotHeld, err)
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	r.busy--
	return b.holdOrRelease(r, uid)
}

// holdOrRelease adds a holder. If that fails, it removes a runner that is unused. The caller holds b.mu.
func (b *Builder) holdOrRelease(r *runner, uid string) error {
	if err := b.addHolders(r, uid); err != nil {
		return errors.Join(err, b.releaseIfUnused(r))
	}
	return nil
}

// rootExisting adds a runner for a path that is in the local store. The caller must decrement its busy count.
func (b *Builder) rootExisting(path string) (*runner, error) {
	ctx, cancel := context.WithTimeout(context.Background(), rootTimeout)
	defer cancel()

	dir, rooted, err := b.realiseRoot(ctx, command{what: "root " + path}, path, "--option", "substitute", "false")
	if err != nil {
		return nil, err
	}
	return b.inspectRoot(ctx, nil, dir, rooted, nil)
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
