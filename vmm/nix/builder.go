package nix

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Errors of a Builder. Other build failures contain Nix's own message.
var (
	// ErrNoNix means that this host cannot build at all.
	ErrNoNix = errors.New("this host has no usable Nix")
	// ErrTimeout means that a build exceeded Config.Timeout.
	ErrTimeout = errors.New("the time limit for a build was reached")
	// ErrMemory means that an evaluation exceeded Config.MemoryMiB.
	ErrMemory = errors.New("the memory limit for an evaluation was reached")
	// ErrFull means that a disk of this host is full.
	ErrFull = errors.New("no space left on this host")
	// ErrShape means that the result of a build is not a microvm.nix runner.
	ErrShape = errors.New("not a microvm.nix runner")
	// ErrNotHeld means that a path has no GC root here.
	ErrNotHeld = errors.New("not held here")
	// ErrUnavailable means that no store, substituter or peer has provided a path, and that this host has nothing to build it from.
	ErrUnavailable = errors.New("can't find or copy")
)

// Config configures a Builder.
type Config struct {
	// Dir is the absolute path of the builder's own persistent directory.
	Dir string
	// Path is the directory with nix and nix-store. If empty, PATH is searched.
	Path string
	// Env is added to the environment of nix.
	Env []string
	// LimitInputs keeps flakes from the files and internal addresses of this host, except for Inputs.
	// Each of those is an absolute path, HOST or HOST:PORT.
	LimitInputs bool
	Inputs      []string
	// Timeout limits one build, including evaluation but not queueing. The default is an hour.
	Timeout time.Duration
	// MemoryMiB limits one evaluation. The default is 4096.
	MemoryMiB uint64
	// Jobs is the number of concurrent builds. The default is one per 2 GiB of memory or per two CPUs,
	// whichever is lower.
	Jobs int
	// Peers reaches the stores of other hosts. Nil disables copying.
	Peers Peers
	// Log receives messages for operators. Nil discards them.
	Log *slog.Logger
}

// Peers reads the closures that other hosts keep.
type Peers interface {
	// ListClosure returns the closure of a store path, with dependencies first.
	ListClosure(ctx context.Context, address, storePath string) ([]string, error)
	// OpenClosure opens some paths of that closure, in the format of `nix-store --export`. Close interrupts a Read.
	OpenClosure(ctx context.Context, address, storePath string, paths []string) (io.ReadCloser, error)
}

// Request asks for the runner of one VM.
type Request struct {
	// UID is the holder of the runner. Name selects the attribute packages.SYSTEM.Name.
	UID, Name string
	// Files are the flake. Open provides the content of files with a digest. Without files, Want is
	// required.
	Files []nixflake.File
	Open  func(digest string) (io.ReadCloser, error)
	// Fresh bypasses the cache, and builds from the newest versions of unlocked inputs.
	Fresh bool
	// Want is the runner, if its store path is known. Addresses are the hosts that have it.
	Want      *logv1.Runner
	Addresses []string
	// Derivation builds Want, in place of Files. Source is the address of a host that has Derivation, or without one, Want.
	Derivation, Source string
	// Log receives progress and build output, line by line, and may be nil. A cached build writes
	// nothing. A blocking Log delays the build.
	Log io.Writer
}

// Builder builds runners and manages their GC roots. A Builder is safe for concurrent use.
type Builder struct {
	cfg         Config
	system      string
	tools       programs
	version     string
	guard       *os.File // the lock of the directory
	idleTimeout time.Duration

	// Exports must not queue behind imports, or two hosts that copy from each other would deadlock.
	builds, imports, exports *queue
	// A user waits for an evaluation, so it must not wait behind builds.
	evaluations *queue

	mu      sync.Mutex
	held    map[string]*heldPath     // by store path
	keys    map[string]*heldPath     // by cache key
	latest  map[string]string        // by uid: the newest result of Build or Fetch, until SetRoots names it
	flights map[string]*flight       // by job.flightID
	copying map[string]chan struct{} // by store path; closed at the end of the copy
	nextDir int                      // number of the next root's directory
	closing bool
	closed  chan struct{} // closed when closing is set
	running sync.WaitGroup
}

// hostSystem is the Nix system of all hosts and guests.
const hostSystem = "x86_64-linux"

// Open locks the directory, locates Nix, and loads the roots of an earlier Builder. The error wraps ErrNoNix if this
// host can't build.
func Open(cfg Config) (*Builder, error) {
	if !filepath.IsAbs(cfg.Dir) {
		return nil, fmt.Errorf("nix: the builder's directory must be an absolute path, not %q", cfg.Dir)
	}

	b := newBuilder(cfg.withDefaults(), hostSystem)
	for _, dir := range []string{b.workRoot(), b.rootsDir(), b.homeDir()} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("open the builder: %w", err)
		}
	}

	if err := b.lockDir(); err != nil {
		return nil, err
	}
	if err := b.load(); err != nil {
		_ = b.guard.Close()
		return nil, err
	}
	b.running.Go(b.releaseExpiredUntilClosed)
	return b, nil
}

func (c Config) withDefaults() Config {
	c.Timeout = cmp.Or(c.Timeout, time.Hour)
	c.MemoryMiB = cmp.Or(c.MemoryMiB, 4096)
	c.Jobs = cmp.Or(c.Jobs, defaultJobs())
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	return c
}

func newBuilder(cfg Config, system string) *Builder {
	return &Builder{
		cfg:         cfg,
		system:      system,
		idleTimeout: peerIdleTimeout,
		builds:      newQueue(cfg.Jobs),
		imports:     newQueue(maxCopies),
		exports:     newQueue(maxCopies),
		evaluations: newQueue(1),
		held:        map[string]*heldPath{},
		keys:        map[string]*heldPath{},
		latest:      map[string]string{},
		flights:     map[string]*flight{},
		copying:     map[string]chan struct{}{},
		nextDir:     1,
		closed:      make(chan struct{}),
	}
}

// load is the part of Open that requires the lock.
func (b *Builder) load() error {
	if err := b.findNix(); err != nil {
		return err
	}
	if err := emptyDir(b.workRoot()); err != nil {
		return err
	}
	return b.loadHeldPaths()
}

// maxCopies limits concurrent imports, and separately exports. Copies need little memory, so they do
// not queue behind builds.
const maxCopies = 4

// defaultJobs returns the default of Config.Jobs.
func defaultJobs() int {
	const (
		bytesPerJob = 2 << 30
		cpusPerJob  = 2
	)

	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return 1
	}
	memory := uint64(info.Totalram) * uint64(info.Unit) //nolint:unconvert // Totalram has 32 bits on some machines

	jobs := min(int(memory/bytesPerJob), runtime.NumCPU()/cpusPerJob)
	return max(jobs, 1)
}

// lockDir takes the lock of the builder's directory, and waits up to lockTimeout for it.
func (b *Builder) lockDir() error {
	f, err := os.OpenFile(filepath.Join(b.cfg.Dir, "lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("open the builder: %w", err)
	}

	deadline := time.Now().Add(lockTimeout)
	for {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			b.guard = f
			return nil
		}

		isTemporary := err == unix.EWOULDBLOCK || err == unix.EINTR
		if !isTemporary || time.Now().After(deadline) {
			_ = f.Close()
			return fmt.Errorf("open the builder: another process uses %s: %w", b.cfg.Dir, err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// lockTimeout is how long the supervisors of a killed daemon may need to exit. A supervisor holds the lock
// until its nix processes have ended.
const lockTimeout = stopGrace + killTimeout + time.Second

// findNix finds the programs, and asks for their version.
func (b *Builder) findNix() (err error) {
	b.tools.nix, err = b.findProgram("nix")
	if err != nil {
		return err
	}
	b.tools.store, err = b.findProgram("nix-store")
	if err != nil {
		return err
	}

	b.version, err = b.askVersion()
	return err
}

func (b *Builder) findProgram(name string) (string, error) {
	if b.cfg.Path != "" {
		name = filepath.Join(b.cfg.Path, name)
	}

	path, err := exec.LookPath(name)
	if err != nil {
		return "", fmt.Errorf("%w: %w; install Nix 2.20 or newer, or set its path", ErrNoNix, err)
	}
	return path, nil
}

// versionLine matches the first line of "nix --version": the kind of Nix, and the number. Lix prints further lines.
var versionLine = regexp.MustCompile(`^\S+ (\(.*\)) (\S+)`)

// askVersion returns the value of Version.
func (b *Builder) askVersion() (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()

	out, err := b.commandOutput(ctx, command{what: "nix --version", program: b.tools.nix, args: []string{"--version"}})
	if ctx.Err() != nil { // the machine is busy, and the version matters little
		return "(version unknown)", nil
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrNoNix, err)
	}

	if out == "" {
		return "", fmt.Errorf("%w: %s --version prints nothing", ErrNoNix, b.tools.nix)
	}
	match := versionLine.FindStringSubmatch(out)
	if match == nil {
		line, _, _ := strings.Cut(out, "\n")
		return line, nil
	}
	return strings.TrimSuffix(match[2]+" "+match[1], " (Nix)"), nil
}

// Version returns the version of Nix, such as "2.26.3" or "2.97.0 (Lix, like Nix)".
func (b *Builder) Version() string { return b.version }

// System returns the Nix system to build for, such as x86_64-linux.
func (b *Builder) System() string { return b.system }

// Close cancels running builds, and keeps all roots.
func (b *Builder) Close() error {
	b.mu.Lock()
	if !b.closing {
		close(b.closed)
	}
	b.closing = true
	for _, f := range b.flights {
		f.cancel(errClosed)
	}
	b.mu.Unlock()

	b.running.Wait()
	if err := b.guard.Close(); err != nil {
		return fmt.Errorf("unlock the builder: %w", err)
	}
	return nil
}

var errClosed = errors.New("nix: the builder was closed")

// Build returns the runner of a request, and holds it for req.UID until SetRoots releases it. If ctx ends
// and no other caller shares the build, Build cancels it and waits for its cleanup.
func (b *Builder) Build(ctx context.Context, req Request) (*logv1.Runner, error) {
	if err := req.validate(); err != nil {
		return nil, err
	}

	r, locked, err := b.runJob(ctx, b.newJob(req))
	if err != nil {
		return nil, err
	}
	return r.toProto(locked), nil
}

// Fetch is Build for a store path of any kind, which it takes from the store, a substituter or one of the addresses.
// It never builds.
func (b *Builder) Fetch(ctx context.Context, holder, storePath string, addresses []string) error {
	req := Request{UID: holder, Name: holder, Want: &logv1.Runner{StorePath: storePath}, Addresses: addresses}
	if err := req.validate(); err != nil {
		return err
	}

	j := b.newJob(req)
	j.acceptsAnyPath = true
	_, _, err := b.runJob(ctx, j)
	return err
}

// runJob returns the path of a job and its lock file, and holds the path for the job's uid.
func (b *Builder) runJob(ctx context.Context, j *job) (*heldPath, string, error) {
	if err := ctx.Err(); err != nil {
		return nil, "", err
	}

	b.mu.Lock()
	if b.closing {
		b.mu.Unlock()
		return nil, "", errClosed
	}
	if r, locked := b.findExisting(j); r != nil {
		defer b.mu.Unlock()
		if err := j.checkResult(r); err != nil {
			return nil, "", err
		}
		b.latest[j.request.UID] = r.Path
		return r, locked, b.addHolders(r, j.request.UID)
	}

	f := b.joinFlight(j)
	b.mu.Unlock()

	return f.awaitResult(ctx, b, j)
}

// findExisting returns a job's path and lock file if they are available without running Nix. The
// caller holds b.mu.
func (b *Builder) findExisting(j *job) (*heldPath, string) {
	if wanted := j.wantedPath(); wanted != "" {
		if r := b.ifValid(b.held[wanted]); r != nil {
			return r, j.request.Want.GetLocked()
		}
		return nil, ""
	}

	if j.request.Fresh {
		return nil, ""
	}
	return b.findByKey(j)
}

func (b *Builder) findByKey(j *job) (*heldPath, string) {
	r := b.ifValid(b.keys[j.key])
	if r == nil {
		return nil, ""
	}
	return r, r.Keys[j.key]
}

func (req *Request) validate() error {
	wanted := req.Want.GetStorePath()
	mustBuild := wanted == "" || req.Fresh

	switch {
	case !isSafeName(req.UID):
		return fmt.Errorf("nix: %.80q is not a valid uid", req.UID)
	case !isSafeName(req.Name):
		return fmt.Errorf("nix: %.80q is not a valid name of a VM", req.Name)
	case wanted != "" && !isStorePath(wanted):
		return fmt.Errorf("nix: %.120q is not a store path", wanted)
	case req.Derivation != "" && (!isStorePath(req.Derivation) || !isDerivation(req.Derivation)):
		return fmt.Errorf("nix: %.120q is not a derivation", req.Derivation)
	case mustBuild && len(req.Files) == 0:
		return errors.New("nix: the order has neither files nor the path of a build")
	}
	return validateFiles(req.Files)
}
