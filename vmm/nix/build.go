package nix

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// copyOrBuild copies a job's runner if it was built elsewhere, and otherwise builds it. The results
// are the runner, with busy incremented, and its lock file.
func (b *Builder) copyOrBuild(ctx context.Context, f *flight, j *job) (*runner, string, error) {
	if j.wantedPath() != "" {
		r, err := b.copyRunner(ctx, f, j)
		if err == nil {
			return r, j.order.Want.GetLocked(), nil
		}
		if ctx.Err() != nil || errors.Is(err, ErrFull) || errors.Is(err, ErrShape) {
			return nil, "", err
		}
		if len(j.order.Files) == 0 {
			return nil, "", fmt.Errorf("can't find or copy %s: %w", j.wantedPath(), err)
		}
		f.log.logStatus("can't find or copy %s: building it on this host", j.wantedPath())
		b.mu.Lock()
		r, locked := b.findByKey(j)
		if r != nil {
			r.busy++
			b.mu.Unlock()
			f.log.logStatus("%s was already built on this host from the same files", r.Path)
			return r, locked, nil
		}
		b.mu.Unlock()
	}
	err := b.builds.acquireSlot(ctx, func(n int) { f.log.logStatus("waiting to build, after %d others", n) })
	if err != nil {
		return nil, "", err
	}
	defer b.builds.releaseSlot()
	ctx, cancel := context.WithTimeoutCause(ctx, b.cfg.Timeout, ErrTimeout)
	defer cancel()
	return b.buildFlake(ctx, f, j)
}

// buildFlake evaluates and builds a job in a temporary directory.
func (b *Builder) buildFlake(ctx context.Context, f *flight, j *job) (r *runner, locked string, err error) {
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
	attribute := "packages." + b.system + "." + j.order.Name
	f.log.logStatus("building %s with Nix %s", attribute, b.version)
	drv, err := b.evaluateFlake(ctx, f, j, flake)
	if err != nil {
		return nil, "", err
	}
	if locked, err = j.readNewLock(flake); err != nil {
		return nil, "", err
	}
	f.log.logStatus("evaluated in %s: %s", roundedSince(begin), drv)
	dir, path, err := b.realiseRoot(ctx, command{what: "the build of " + attribute, log: f.log}, drv+"!out")
	if err != nil {
		return nil, "", err
	}
	if r, err = b.inspectRoot(ctx, f.log, dir, path, nil); err != nil {
		return nil, "", err
	}
	if err = b.cacheRunner(r, j, locked); err != nil {
		return r, "", err
	}
	f.log.logStatus("built %s in %s, %d MiB with all dependencies", path, roundedSince(begin), r.ClosureBytes>>20)
	return r, locked, nil
}

// cacheRunner stores a runner under the job's key, and under the key of the same order with the
// resulting lock file.
func (b *Builder) cacheRunner(r *runner, j *job, locked string) error {
	if err := b.setKey(r, j.key, locked); err != nil || locked == "" {
		return err
	}
	return b.setKey(r, j.keyWith(b.system, locked), locked)
}

func roundedSince(t time.Time) time.Duration { return time.Since(t).Round(10 * time.Millisecond) }

var flakeOptions = []string{
	"--extra-experimental-features", "nix-command flakes", "--log-format", "raw", "--print-build-logs", "--option", "eval-cache", "false",
}

func pathRef(dir string) string { return "path:" + (&url.URL{Path: dir}).EscapedPath() }

// evaluateFlake locks the flake's inputs if necessary, and returns the path of the derivation.
func (b *Builder) evaluateFlake(ctx context.Context, f *flight, j *job, flake string) (string, error) {
	ref := pathRef(flake)
	c := command{program: b.tools.nix, dir: flake, memoryMiB: b.cfg.MemoryMiB, log: f.log}
	common := slices.Clone(flakeOptions)
	if j.order.Fresh {
		common = append(common, "--refresh")
	}
	if j.lock == "" {
		c.what = "locking the flake's inputs"
		c.args = append([]string{"flake", "lock", ref}, common...)
		if _, err := b.evaluationOutput(ctx, c); err != nil {
			return "", err
		}
	}
	c.what = "the evaluation of packages." + b.system + "." + j.order.Name
	c.args = append([]string{"path-info", "--derivation", ref + "#packages." + b.system + `."` + j.order.Name + `"`}, common...)
	out, err := b.evaluationOutput(ctx, c)
	if err != nil {
		return "", err
	}
	if !isStorePath(out) || !strings.HasSuffix(out, ".drv") {
		return "", fmt.Errorf("%w: %s returned %.120q, not one derivation", ErrShape, c.what, out)
	}
	return out, nil
}

// maxLocked limits the size of a lock file, because it is replicated with its VM.
const maxLocked = 1 << 20

// readNewLock returns the lock file that the build used, or "" if it equals the order's own.
func (j *job) readNewLock(flake string) (string, error) {
	lock, err := os.ReadFile(filepath.Join(flake, lockFile))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil // no inputs at all
	}
	if err != nil {
		return "", fmt.Errorf("read the lock: %w", err)
	}
	if len(lock) > maxLocked {
		return "", fmt.Errorf("the flake.lock has %d KiB, and the limit is %d: the inputs of the flake have too many inputs", len(lock)>>10, maxLocked>>10)
	}
	if string(lock) == j.given {
		return "", nil
	}
	return string(lock), nil
}

// inspectRoot looks at what is rooted in a folder, and makes a runner of it.
// known is what another host has reported of the path, or nil.
func (b *Builder) inspectRoot(ctx context.Context, l *log, dir, path string, known *logv1.Runner) (r *runner, err error) {
	defer func() {
		if err != nil {
			os.RemoveAll(dir)
		}
	}()
	name, err := checkRunner(path)
	if err != nil {
		return nil, err
	}
	closure := known.GetClosureBytes()
	packages := known.GetPackages()
	if closure == 0 {
		if closure, packages, err = b.measureClosure(ctx, l, path); err != nil {
			return nil, err
		}
	}
	return b.addRunner(&runner{Path: path, ClosureBytes: closure, Packages: packages, Hypervisor: name, dir: dir})
}

// checkRunner checks that a store path is a supported microvm.nix runner, and returns its
// hypervisor.
func checkRunner(path string) (hypervisor string, err error) {
	run := filepath.Join(path, "bin", "microvm-run")
	st, err := os.Stat(run)
	if err != nil || !st.Mode().IsRegular() || st.Mode()&0o111 == 0 {
		return "", fmt.Errorf("%w: %s has no program bin/microvm-run; the attribute of the VM must be a declaredRunner of microvm.nix", ErrShape, path)
	}
	name, err := Fact(path, "hypervisor")
	if err != nil {
		return "", fmt.Errorf("%w: can't find its hypervisor: %w", ErrShape, err)
	}
	if _, ok := hypervisorNamed(name); !ok {
		return "", fmt.Errorf("%w for this host: it is for %.40q, and Blixard supports cloud-hypervisor, firecracker and qemu", ErrShape, name)
	}
	return name, nil
}

func hypervisorNamed(name string) (blixardv1.Hypervisor, bool) {
	h, ok := map[string]blixardv1.Hypervisor{
		"qemu":             blixardv1.Hypervisor_HYPERVISOR_QEMU,
		"cloud-hypervisor": blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR,
		"firecracker":      blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER,
	}[name]
	return h, ok
}

// maxPackages limits the bytes of a list of packages, which is replicated with its VM.
const maxPackages = 64 << 10

// measureClosure returns the size of a path with its dependencies, and Runner.packages.
func (b *Builder) measureClosure(ctx context.Context, l *log, path string) (size uint64, packages string, err error) {
	out, err := b.commandOutput(ctx, command{what: "the size of " + path, program: b.tools.nix, log: l,
		args: []string{"path-info", "--extra-experimental-features", "nix-command", "--recursive", "--size", path}})
	if err != nil {
		return 0, "", err
	}
	var paths []string
	for words := range slices.Chunk(strings.Fields(out), 2) {
		n, err := strconv.ParseUint(words[len(words)-1], 10, 64)
		if err != nil || !isStorePath(words[0]) {
			return 0, "", fmt.Errorf("the size of %s: nix path-info prints %.120q", path, words)
		}
		size = size + n
		paths = append(paths, words[0])
	}
	packages = strings.Join(nixflake.Packages(paths), "\n")
	if len(packages) > maxPackages {
		packages = packages[:strings.LastIndexByte(packages[:maxPackages], '\n')]
	}
	return size, packages, nil
}

func validateFiles(files []nixflake.File) error {
	seen := map[string]bool{}
	for _, f := range files {
		if !fs.ValidPath(f.Path) || f.Path == "." || seen[f.Path] {
			return fmt.Errorf("nix: %.120q is not a valid path in a flake", f.Path)
		}
		if isLock(f) && f.Digest != "" {
			return errors.New("nix: flake.lock must be sent as text")
		}
		seen[f.Path] = true
	}
	return nil
}

// writeFlake writes the order's files and the lock to a directory.
func (j *job) writeFlake(ctx context.Context, flake string) error {
	if err := os.MkdirAll(flake, 0o700); err != nil {
		return err
	}
	for _, f := range j.order.Files {
		if err := ctx.Err(); err != nil {
			return context.Cause(ctx)
		}
		path := filepath.Join(flake, filepath.FromSlash(f.Path))
		if f.Digest == "" {
			if err := writeFile(path, false, []byte(f.Text)); err != nil {
				return err
			}
			continue
		}
		if err := j.writeArtifact(f, path); err != nil {
			return fmt.Errorf("the artifact sha256:%.12s of %s: %w", f.Digest, f.Path, err)
		}
	}
	if j.lock != j.given {
		return writeFile(filepath.Join(flake, lockFile), false, []byte(j.lock))
	}
	return nil
}

// writeArtifact verifies an artifact's digest, and writes or unpacks it to path.
func (j *job) writeArtifact(f nixflake.File, path string) error {
	if j.order.Open == nil {
		return errors.New("this host can't fetch artifacts")
	}
	r, err := j.order.Open(f.Digest)
	if err != nil {
		return err
	}
	defer r.Close()
	b, err := io.ReadAll(io.LimitReader(r, nixflake.MaxPacked+1))
	if err != nil {
		return err
	}
	if len(b) > nixflake.MaxPacked {
		return fmt.Errorf("the size exceeds %d MiB", nixflake.MaxPacked>>20)
	}
	if sum := sha256.Sum256(b); hex.EncodeToString(sum[:]) != f.Digest {
		return fmt.Errorf("the content has the digest %x", sum)
	}
	if !f.Unpack {
		return writeFile(path, false, b)
	}
	return nixflake.Unpack(bytes.NewReader(b), func(name string, executable bool, content []byte) error {
		return writeFile(filepath.Join(path, filepath.FromSlash(name)), executable, content)
	})
}

func writeFile(path string, executable bool, content []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	mode := os.FileMode(0o600)
	if executable {
		mode = 0o700
	}
	return os.WriteFile(path, content, mode)
}

func emptyDir(dir string) error {
	names, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("clean up %s: %w", dir, err)
	}
	for _, n := range names {
		if err := removeAll(filepath.Join(dir, n.Name())); err != nil {
			return err
		}
	}
	return nil
}

func removeAll(dir string) error {
	if err := os.RemoveAll(dir); err != nil {
		return fmt.Errorf("remove %s: %w", dir, err)
	}
	return nil
}
