package nix

import (
	"cmp"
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

// heldPath is a store path with a GC root here: a runner, a derivation or any other. The exported fields are stored in
// root.json.
type heldPath struct {
	Path string `json:"path"`
	// These three are set only for a runner.
	ClosureBytes uint64 `json:"closureBytes,omitempty"`
	Hypervisor   string `json:"hypervisor,omitempty"`
	Packages     string `json:"packages,omitempty"`
	// Registered is the symlink in Nix's gcroots/auto that points to the root, or "" if unknown.
	Registered string `json:"registered,omitempty"`
	// Keys maps each cache key of a runner to the lock file that its build produced.
	Keys map[string]string `json:"keys"`
	UIDs []string          `json:"uids"` // the holders, sorted
	// KeptUntil is the time until which the path needs no holder: see KeepForADay.
	KeptUntil time.Time `json:"keptUntil,omitzero"`

	dir     string
	busy    int  // flights and exports that use the path
	changed bool // root.json is out of date
}

const (
	rootLink   = "root"
	recordFile = "root.json"
	// closureFile lists the closure, one path on each line, with dependencies first.
	closureFile = "closure"
)

func (b *Builder) rootsDir() string { return filepath.Join(b.cfg.Dir, "roots") }
func (b *Builder) workRoot() string { return filepath.Join(b.cfg.Dir, "work") }
func (b *Builder) homeDir() string  { return filepath.Join(b.cfg.Dir, "home") }

func (r *heldPath) toProto(locked string) *logv1.Runner {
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

// ifValid returns r if its root, its registration and each path of its closure still exist, and otherwise nil.
func (b *Builder) ifValid(r *heldPath) *heldPath {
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
	closure := readClosure(r.dir)
	if len(closure) == 0 || slices.ContainsFunc(closure, isGone) {
		return nil
	}
	return r
}

// readClosure returns the closure of the path that is rooted in dir, or nil if its file is lost.
func readClosure(dir string) []string {
	text, _ := os.ReadFile(filepath.Join(dir, closureFile))
	return strings.Fields(string(text))
}

// isGone reports whether a store path has no file. A store path may be a link to nothing.
func isGone(path string) bool {
	_, err := os.Lstat(path)
	return err != nil
}

func isLinkTo(link, target string) bool {
	to, err := os.Readlink(link)
	return err == nil && to == target
}

// loadHeldPaths reads the paths of an earlier Builder, repairs their roots, and removes those
// without holders.
func (b *Builder) loadHeldPaths() error {
	entries, err := os.ReadDir(b.rootsDir())
	if err != nil {
		return fmt.Errorf("open the builder: %w", err)
	}

	// Load the oldest first, so that the newer of two paths with one key wins.
	slices.SortFunc(entries, func(x, y fs.DirEntry) int { return dirNumber(x) - dirNumber(y) })
	for _, entry := range entries {
		b.nextDir = max(b.nextDir, dirNumber(entry)+1)
		if err := b.loadHeldPath(filepath.Join(b.rootsDir(), entry.Name())); err != nil {
			return fmt.Errorf("open the builder: %w", err)
		}
	}
	return nil
}

// loadHeldPath adds the path in dir, or removes dir if the path is unused or lost.
func (b *Builder) loadHeldPath(dir string) error {
	encoded, err := os.ReadFile(filepath.Join(dir, recordFile))
	isMissing := errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR)
	if err != nil && !isMissing { // a running VM may need the path
		b.cfg.Log.Warn("keeping a Nix root whose holders are unknown", "directory", dir, "error", err)
		return nil
	}

	r := decodeHeldPath(dir, encoded)
	if r == nil || !r.isUsed() {
		b.cfg.Log.Info("removing an unused Nix root", "directory", dir)
		return os.RemoveAll(dir)
	}

	if b.ifValid(r) == nil {
		if err := b.restoreRoot(r); err != nil {
			b.cfg.Log.Warn("a path is missing from the Nix store", "path", r.Path, "uids", r.UIDs, "error", err)
			return os.RemoveAll(dir)
		}
	}

	if old := b.held[r.Path]; old != nil {
		// A crash interrupted addHeldPath. The newer directory has all holders and keys.
		if err := os.RemoveAll(old.dir); err != nil {
			return err
		}
	}

	b.held[r.Path] = r
	for key := range r.Keys {
		b.keys[key] = r
	}
	return nil
}

// dirNumber returns the number of a path's directory, or 0 for another name.
func dirNumber(entry fs.DirEntry) int {
	number, _ := strconv.Atoi(entry.Name())
	return number
}

// decodeHeldPath returns the path in dir, or nil if the content of its file is empty or invalid.
func decodeHeldPath(dir string, encoded []byte) *heldPath {
	r := &heldPath{dir: dir}
	if err := json.Unmarshal(encoded, r); err != nil {
		return nil
	}
	if !isStorePath(r.Path) {
		return nil
	}

	if r.Keys == nil {
		r.Keys = map[string]string{}
	}
	return r
}

// saveFile writes root.json atomically.
func (r *heldPath) saveFile() error {
	encoded, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("record the Nix root of %s: %w", r.Path, err)
	}
	if err := durable.WriteFile(filepath.Join(r.dir, recordFile), encoded, 0o600); err != nil {
		return fmt.Errorf("record the Nix root of %s: %w", r.Path, wrapDiskFull(err))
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

// newRoot creates the directory for a new root.
func (b *Builder) newRoot() (dir string, err error) {
	b.mu.Lock()
	dir = filepath.Join(b.rootsDir(), strconv.Itoa(b.nextDir))
	b.nextDir++
	b.mu.Unlock()

	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", fmt.Errorf("create a Nix root: %w", wrapDiskFull(err))
	}
	return dir, nil
}

// discardRoot removes a directory of newRoot that is not in use. After a failure, the next Open removes it.
func discardRoot(dir string) { _ = os.RemoveAll(dir) }

// realiseRoot builds the output of a derivation (DERIVATION!out), or substitutes or finds a store path, and adds a GC
// root. The results are the root's new directory and the store path.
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
	if err := b.linkRoot(ctx, c, target, link, options...); err != nil {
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

// linkRoot runs the command that makes link a GC root for the target of realiseRoot.
func (b *Builder) linkRoot(ctx context.Context, c command, target, link string, options ...string) error {
	c.program = b.tools.store
	c.args = []string{"--realise", target, "--add-root", link}
	if isDerivation(target) { // nix-store would build it
		c.program = b.tools.nix
		c.args = []string{"build", "--extra-experimental-features", "nix-command", "--out-link", link, target}
	}

	c.args = append(c.args, options...)
	_, err := b.commandOutput(ctx, c)
	return err
}

func isDerivation(path string) bool { return strings.HasSuffix(path, ".drv") }

// withoutSubstitutes are the options with which a root is only for a path in the store.
var withoutSubstitutes = []string{"--option", "substitute", "false"}

// rootTimeout limits the creation of a root for a path that is in the store, with the check of its content.
const rootTimeout = 10 * time.Minute

// restoreRoot recreates a lost GC root.
func (b *Builder) restoreRoot(r *heldPath) error {
	ctx, cancel := context.WithTimeout(context.Background(), rootTimeout)
	defer cancel()

	link := filepath.Join(r.dir, rootLink)
	if err := b.linkRoot(ctx, command{what: "root " + r.Path}, r.Path, link, withoutSubstitutes...); err != nil {
		return err
	}

	r.Registered = b.findAutoRoot(link)
	return r.saveFile()
}

// stateDir returns the directory with Nix's database and its list of roots.
func (b *Builder) stateDir() string { return cmp.Or(b.lookupEnv("NIX_STATE_DIR"), "/nix/var/nix") }

// findAutoRoot returns the symlink in gcroots/auto that registers link, or "".
func (b *Builder) findAutoRoot(link string) string {
	// Nix names the symlink after the hash of its target.
	sum := sha1.Sum([]byte(link))
	auto := filepath.Join(b.stateDir(), "gcroots", "auto", nixBase32(sum[:]))
	if isLinkTo(auto, link) {
		return auto
	}
	return ""
}

// addHeldPath registers a newly rooted path, or returns its existing record. The
// caller must decrement the result's busy count.
func (b *Builder) addHeldPath(found *heldPath) (*heldPath, error) {
	found.Registered = b.findAutoRoot(filepath.Join(found.dir, rootLink))

	b.mu.Lock()
	defer b.mu.Unlock()

	r := b.held[found.Path]
	switch {
	case r == nil:
		r = found
		r.Keys = map[string]string{}
		b.held[r.Path] = r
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

// replaceLostRoot gives a path whose root was lost the root of found, which has the same store path. The record changes in
// place, because flights and exports may still use it. The new file is written before the old one is removed, so a
// crash loses no holder. The caller holds the Builder's mu.
func (r *heldPath) replaceLostRoot(found *heldPath) error {
	found.UIDs = r.UIDs
	found.Keys = r.Keys
	found.KeptUntil = r.KeptUntil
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
func (b *Builder) setKey(r *heldPath, key, locked string) error {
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

// addHolders durably records that the uids need a path. The caller holds b.mu.
func (b *Builder) addHolders(r *heldPath, uids ...string) error {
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

// endUse decrements the busy count of a path, and removes the path if it is unused then. A failure of that does
// not concern the flight or export that ends, so it is only logged. The caller holds b.mu.
func (b *Builder) endUse(r *heldPath) {
	r.busy--
	if err := b.releaseIfUnused(r); err != nil {
		b.cfg.Log.Warn("can't remove an unused Nix root", "error", err)
	}
}

func (r *heldPath) isUsed() bool {
	return len(r.UIDs) > 0 || r.busy > 0 || time.Now().Before(r.KeptUntil)
}

// release is endUse for a caller that does not hold b.mu.
func (b *Builder) release(r *heldPath) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.endUse(r)
}

// useHeld returns a path with busy incremented, or nil unless it is held and complete.
func (b *Builder) useHeld(path string) *heldPath {
	b.mu.Lock()
	defer b.mu.Unlock()

	r := b.ifValid(b.held[path])
	if r != nil {
		r.busy++
	}
	return r
}

// releaseIfUnused removes a path that has no holder and is not busy. The caller holds b.mu.
func (b *Builder) releaseIfUnused(r *heldPath) error {
	if r.isUsed() {
		return nil
	}

	delete(b.held, r.Path)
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

// removeAtomically moves a path's directory into the work directory, and removes it there. After a crash, Open
// empties the work directory.
func (b *Builder) removeAtomically(dir string) error {
	gone, err := os.MkdirTemp(b.workRoot(), "gone-")
	if err != nil {
		return err
	}
	if err := durable.Rename(dir, filepath.Join(gone, "root")); err != nil {
		return err
	}
	return os.RemoveAll(gone)
}

// SetRoots sets the paths that a uid holds, and releases its others. Nix may collect a path without
// holders. A call without paths releases everything.
//
// Otherwise the uid's newest result of Build or Fetch is also kept, until a call names it. So a build that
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
	for path, r := range b.held {
		isKept := slices.Contains(paths, path) || path == b.latest[uid]
		if !isKept {
			problems = append(problems, b.removeHolder(r, uid))
		}
	}
	return errors.Join(problems...)
}

// removeHolder durably records that uid no longer needs a path, if it did. The caller holds b.mu.
func (b *Builder) removeHolder(r *heldPath, uid string) error {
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

	r, err := b.rootExisting(context.Background(), path)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotHeld, err)
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	r.busy--
	return b.holdOrRelease(r, uid)
}

// holdOrRelease adds a holder. If that fails, it removes a path that is unused. The caller holds b.mu.
func (b *Builder) holdOrRelease(r *heldPath, uid string) error {
	if err := b.addHolders(r, uid); err != nil {
		return errors.Join(err, b.releaseIfUnused(r))
	}
	return nil
}

// rootExisting holds a path that is in the local store. The caller must decrement its busy count.
func (b *Builder) rootExisting(ctx context.Context, path string) (*heldPath, error) {
	if r := b.useHeld(path); r != nil {
		return r, nil
	}

	ctx, cancel := context.WithTimeout(ctx, rootTimeout)
	defer cancel()
	dir, rooted, err := b.realiseRoot(ctx, command{what: "root " + path}, path, withoutSubstitutes...)
	if err != nil {
		return nil, err
	}
	return b.inspectRoot(ctx, dir, rooted)
}

// snapshotHeld returns copies of all held paths, so that their files can be read without b.mu.
func (b *Builder) snapshotHeld() (list []heldPath) {
	b.mu.Lock()
	defer b.mu.Unlock()

	for _, r := range b.held {
		list = append(list, heldPath{Path: r.Path, Registered: r.Registered, UIDs: slices.Clone(r.UIDs), dir: r.dir})
	}
	return list
}

// Roots returns the sorted paths that each uid holds. A path is left out while its root or a part of its closure is gone,
// so the list of a uid may be empty. Roots looks at the files, and does not run Nix.
func (b *Builder) Roots() map[string][]string {
	all := map[string][]string{}
	for _, r := range b.snapshotHeld() {
		isComplete := len(r.UIDs) > 0 && b.ifValid(&r) != nil
		for _, uid := range r.UIDs {
			paths := all[uid]
			if isComplete {
				paths = append(paths, r.Path)
			}
			all[uid] = paths
		}
	}

	for _, paths := range all {
		slices.Sort(paths)
	}
	return all
}
