package nix

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/blixard/blixard/nixflake/eval"
)

// copyOrBuild copies a job's path if it was built elsewhere, and otherwise builds it. The results are the path and its
// lock file. The caller must decrement the busy count of a path that is not nil, also after an error.
func (b *Builder) copyOrBuild(ctx context.Context, f *flight, j *job) (*heldPath, string, error) {
	if wanted := j.wantedPath(); wanted != "" {
		r, err := b.copyPath(ctx, f.log, wanted, j.holderAddresses())
		switch {
		case err == nil:
			return r, j.request.Want.GetLocked(), j.checkResult(r)
		case isFinalFailure(ctx, err):
			return nil, "", err
		case j.request.Derivation != "":
			r, err := b.buildDerivation(ctx, f, j)
			return r, "", err
		case len(j.request.Files) == 0:
			return nil, "", fmt.Errorf("%w %s: %w", ErrUnavailable, wanted, err)
		}

		f.log.logStatus("can't find or copy %s: building it on this host", wanted)
		if r, locked := b.useCached(j); r != nil {
			f.log.logStatus("%s was already built on this host from the same files", r.Path)
			return r, locked, nil
		}
	}

	ctx, end, err := b.beginBuild(ctx, f)
	if err != nil {
		return nil, "", err
	}
	defer end()
	return b.buildFlake(ctx, f, j)
}

// beginBuild waits for a slot, and returns the context of a build. The caller must call end.
func (b *Builder) beginBuild(ctx context.Context, f *flight) (_ context.Context, end func(), _ error) {
	logWait := func(ahead int) { f.log.logStatus("waiting to build, after %d others", ahead) }
	if err := b.builds.acquireSlot(ctx, logWait); err != nil {
		return nil, nil, err
	}

	ctx, cancel := context.WithTimeoutCause(ctx, b.cfg.Timeout, ErrTimeout)
	return ctx, func() {
		cancel()
		b.builds.releaseSlot()
	}, nil
}

// buildDerivation gets the derivation of a job, and builds the wanted path from it. The caller must decrement the busy
// count of a path that is not nil, also after an error.
func (b *Builder) buildDerivation(ctx context.Context, f *flight, j *job) (*heldPath, error) {
	wanted := j.wantedPath()
	f.log.logStatus("can't find or copy %s: building it on this host", wanted)
	derivation, err := b.copyPath(ctx, f.log, j.request.Derivation, j.sourceAddresses())
	if err != nil && isFinalFailure(ctx, err) {
		return nil, err
	}
	if err != nil {
		return nil, fmt.Errorf("%w %s or its derivation: %w", ErrUnavailable, wanted, err)
	}
	defer b.release(derivation) // the root lasts through the wait for a slot

	ctx, end, err := b.beginBuild(ctx, f)
	if err != nil {
		return nil, err
	}
	defer end()

	begin := time.Now()
	f.log.logStatus("building %s with Nix %s", derivation.Path, b.version)
	build := command{what: "the build of " + j.request.Name, log: f.log}
	dir, path, err := b.realiseRoot(ctx, build, derivation.Path+"!out")
	if err != nil {
		return nil, err
	}
	if path != wanted {
		discardRoot(dir)
		return nil, fmt.Errorf("the derivation %s builds %s, and the spec has the store_path %s", derivation.Path, path, wanted)
	}
	return b.holdBuilt(ctx, f, dir, path, begin)
}

// holdBuilt holds the runner that a build has rooted in dir. The caller must decrement the busy count of a path that is
// not nil, also after an error.
func (b *Builder) holdBuilt(ctx context.Context, f *flight, dir, path string, begin time.Time) (*heldPath, error) {
	built, err := b.inspectRoot(ctx, dir, path)
	if err != nil {
		return nil, err
	}
	if err := built.checkIsRunner(); err != nil {
		return built, err
	}

	f.log.logStatus("built %s in %s, %d MiB with all dependencies", path, roundedSince(begin), built.ClosureBytes>>20)
	return built, nil
}

// isFinalFailure reports whether another source of a path can't help after err.
func isFinalFailure(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errors.Is(err, ErrFull) || errors.Is(err, errDamaged)
}

// useCached returns the runner that is cached under a job's key, with busy incremented, and its lock file. The runner
// is nil if there is none.
func (b *Builder) useCached(j *job) (*heldPath, string) {
	b.mu.Lock()
	defer b.mu.Unlock()

	r, locked := b.findByKey(j)
	if r != nil {
		r.busy++
	}
	return r, locked
}

// buildFlake evaluates and builds a job in a temporary directory. The caller must decrement the busy count of a
// runner that is not nil, also after an error.
func (b *Builder) buildFlake(ctx context.Context, f *flight, j *job) (_ *heldPath, _ string, err error) {
	begin := time.Now()
	work, err := os.MkdirTemp(b.workRoot(), "build-")
	if err != nil {
		return nil, "", fmt.Errorf("make a work directory: %w", wrapDiskFull(err))
	}
	defer func() { err = errors.Join(err, removeAll(work)) }()

	flake := filepath.Join(work, "flake")
	if err := j.writeFlake(ctx, flake); err != nil {
		return nil, "", wrapDiskFull(err)
	}

	attribute := "packages." + b.system + "." + j.request.Name
	f.log.logStatus("building %s with Nix %s", attribute, b.version)
	derivation, err := b.evaluateFlake(ctx, f, j, flake)
	if err != nil {
		return nil, "", err
	}
	locked, err := j.readNewLock(flake)
	if err != nil {
		return nil, "", err
	}
	f.log.logStatus("evaluated in %s: %s", roundedSince(begin), derivation)

	build := command{what: "the build of " + attribute, log: f.log}
	dir, path, err := b.realiseRoot(ctx, build, derivation+"!out")
	if err != nil {
		return nil, "", err
	}
	built, err := b.holdBuilt(ctx, f, dir, path, begin)
	if err != nil {
		return built, "", err
	}
	return built, locked, b.cacheRunner(built, j, locked)
}

// cacheRunner stores a runner under the job's key, and under the key of the same request with the
// resulting lock file.
func (b *Builder) cacheRunner(r *heldPath, j *job, locked string) error {
	if err := b.setKey(r, j.key, locked); err != nil {
		return err
	}
	if locked == "" {
		return nil
	}
	return b.setKey(r, j.keyWith(b.system, locked), locked)
}

func roundedSince(t time.Time) time.Duration { return time.Since(t).Round(10 * time.Millisecond) }

var flakeOptions = []string{
	"--extra-experimental-features", "nix-command flakes",
	"--log-format", "raw",
	"--print-build-logs",
	"--option", "eval-cache", "false",
}

func pathRef(dir string) string { return "path:" + (&url.URL{Path: dir}).EscapedPath() }

// evaluateFlake locks the flake's inputs if necessary, and returns the path of the derivation.
func (b *Builder) evaluateFlake(ctx context.Context, f *flight, j *job, flake string) (string, error) {
	ref := pathRef(flake)
	c := command{program: b.tools.nix, dir: flake, memoryMiB: b.cfg.MemoryMiB, log: f.log}
	common := slices.Concat(flakeOptions, eval.DeterminateOptions)
	if j.request.Fresh {
		common = append(common, "--refresh")
	}

	if j.lock == "" {
		c.what = "locking the flake's inputs"
		c.args = append([]string{"flake", "lock", ref}, common...)
		if _, err := b.evaluationOutput(ctx, c); err != nil {
			return "", err
		}
	}

	c.what = "the evaluation of packages." + b.system + "." + j.request.Name
	installable := ref + "#packages." + b.system + `."` + j.request.Name + `"`
	c.args = append([]string{"path-info", "--derivation", installable}, common...)
	out, err := b.evaluationOutput(ctx, c)
	if err != nil {
		return "", b.assignBlame(ctx, j.request.Name, flake, err)
	}

	if !isStorePath(out) || !isDerivation(out) {
		return "", fmt.Errorf("%w: %s returned %.120q, not one derivation", ErrShape, c.what, out)
	}
	return out, nil
}

// maxLocked limits the size of a lock file, because it is replicated with its VM.
const maxLocked = 1 << 20

// readNewLock returns the lock file that the build used, or "" if it equals the request's own.
func (j *job) readNewLock(flake string) (string, error) {
	file, err := os.Open(filepath.Join(flake, lockFile))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil // no inputs at all
	}
	if err != nil {
		return "", fmt.Errorf("read the lock: %w", err)
	}
	defer file.Close()

	lock, err := io.ReadAll(io.LimitReader(file, maxLocked+1))
	if err != nil {
		return "", fmt.Errorf("read the lock: %w", err)
	}
	if len(lock) > maxLocked {
		return "", fmt.Errorf("the flake.lock has more than %d KiB: the inputs of the flake have too many inputs", maxLocked>>10)
	}
	if string(lock) == j.given {
		return "", nil
	}
	return string(lock), nil
}
