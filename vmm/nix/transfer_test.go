package nix

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"time"

	"github.com/blixard/blixard/nixflake/nixstore"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// peers has a real second store at the address "source". Each other address that it accepts names a fault.
type peers struct {
	source nixstore.Store
	// beforeExport, if set, runs once, between the list of the missing paths and their export.
	beforeExport func()

	mu   sync.Mutex
	sent []string // the names of the exported paths
}

func (p *peers) ListClosure(ctx context.Context, address, path string) ([]string, error) {
	switch {
	case p.source.Run == nil, address == "unreachable":
		return nil, errors.New("no route to host")
	case address == "option":
		return []string{"--delete", path}, nil
	case address == "foreign":
		return []string{"/etc/" + filepath.Base(path), path}, nil
	case address == "empty":
		return nil, nil
	case address == "partial":
		return []string{path}, nil
	}
	return p.source.Closure(ctx, path)
}

func (p *peers) OpenClosure(ctx context.Context, address, _ string, paths []string) (io.ReadCloser, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if hook := p.beforeExport; hook != nil {
		p.beforeExport = nil
		hook()
	}

	var export bytes.Buffer
	if err := p.source.Export(ctx, paths, &export); err != nil {
		return nil, err
	}
	for _, path := range paths {
		_, name, _ := strings.Cut(filepath.Base(path), "-")
		p.sent = append(p.sent, name)
	}

	beginning := io.LimitReader(&export, 100)
	switch address {
	case "garbage":
		return io.NopCloser(strings.NewReader("Bad Gateway")), nil
	case "truncated":
		return io.NopCloser(beginning), nil
	case "reset":
		return io.NopCloser(io.MultiReader(beginning, iotest.ErrReader(errors.New("the connection was reset")))), nil
	case "silent":
		reader, _ := io.Pipe()
		return reader, nil
	}
	return io.NopCloser(&export), nil
}

// transferScene is a host with an empty store, whose peer has two versions of a runner. Both depend on one library.
type transferScene struct {
	*host
	*Builder
	t                    *testing.T
	peers                *peers
	runners, derivations [2]string
	library              string
}

func newTransferScene(t *testing.T) *transferScene {
	t.Parallel()
	s := &transferScene{host: newHost(t), t: t, peers: &peers{}}

	// The second store has the same paths, and keeps their files in another directory.
	other := newHost(t)
	url := fmt.Sprintf("local?store=%s&real=%s&state=%s/state", s.host.store, other.store, other.dir)
	s.peers.source.Run = func(ctx context.Context, args []string, stdin io.Reader, stdout io.Writer) error {
		cmd := exec.CommandContext(ctx, filepath.Join(other.cfg.Path, "nix-store"), append([]string{"--store", url}, args...)...)
		cmd.Env = append(os.Environ(), s.host.cfg.Env...)
		cmd.Stdin = stdin
		cmd.Stdout = stdout
		return cmd.Run()
	}

	file := filepath.Join(t.TempDir(), "runners.nix")
	s.must(os.WriteFile(file, fmt.Appendf(nil, `let
  build = name: script: inputs: derivation ({ inherit name; system = builtins.currentSystem; builder = "/bin/sh"; args = [ "-c" script ]; } // inputs);
  library = build "library" "echo a library >$out" { };
  runner = version: build "runner" (%q + "echo $library $version >$out/uses") { inherit library version; };
in { a = runner 1; b = runner 2; }`, runnerScript), 0o600))
	for i, attribute := range []string{"a", "b"} {
		s.derivations[i] = lastLine(s.runNix("nix", "eval", "--raw", "--file", file, attribute+".drvPath"))
		s.runners[i] = lastLine(s.runNix("nix-store", "--realise", s.derivations[i]))
	}
	s.library = strings.Fields(s.runNix("nix-store", "--query", "--references", s.runners[0]))[0]
	s.runNix("nix", slices.Concat([]string{"copy", "--no-check-sigs", "--to", url}, s.runners[:], s.derivations[:])...)
	s.collectGarbage()

	s.host.cfg.Peers = s.peers
	s.Builder = s.openBuilder()
	return s
}

func lastLine(text string) string { return text[strings.LastIndexByte(text, '\n')+1:] }

func (s *transferScene) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *transferScene) collectGarbage() { s.runNix("nix-store", "--gc") }

func (s *transferScene) request(version int, addresses ...string) Request {
	return Request{UID: "1-7", Name: "web", Want: &logv1.Runner{StorePath: s.runners[version]}, Addresses: addresses}
}

// build returns the log of a request that must succeed.
func (s *transferScene) build(req Request) string {
	s.t.Helper()
	log := logOf(&req)
	if r, err := s.Build(s.t.Context(), req); err != nil || r.StorePath != req.Want.StorePath || r.ClosureBytes == 0 {
		s.t.Fatalf("%v, %v:\n%s", r, err, log)
	}
	return log.String()
}

// wantSent checks the names of the paths that the peer has sent since the last call.
func (s *transferScene) wantSent(want ...string) {
	s.t.Helper()
	if !slices.Equal(s.peers.sent, want) {
		s.t.Errorf("the peer has sent %q, want %q", s.peers.sent, want)
	}
	s.peers.sent = nil
}

func (s *transferScene) export(paths ...string) io.Reader {
	var export bytes.Buffer
	s.must(s.peers.source.Export(s.t.Context(), paths, &export))
	return &export
}

func wantText(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is not in:\n%s", part, text)
		}
	}
}

func TestSecondCopyCarriesOnlyChangedPaths(t *testing.T) {
	s := newTransferScene(t)
	wantText(t, s.build(s.request(0, "source")), "copied 2 of 2 paths (0.0 MiB) from source")
	s.wantSent("library", "runner")

	wantText(t, s.build(s.request(1, "source")), "copied 1 of 2 paths")
	s.wantSent("runner")
}

func TestHostBuildsDerivationOfSource(t *testing.T) {
	s := newTransferScene(t)
	for version, want := range [][]string{{"library.drv", "runner.drv"}, {"runner.drv"}} {
		req := s.request(version, "unreachable")
		req.Derivation = s.derivations[version]
		req.Source = "source"
		wantText(t, s.build(req), "blixard: built "+s.runners[version])
		s.wantSent(want...)
	}

	if roots, _ := os.ReadDir(s.rootsDir()); len(roots) != 2 {
		t.Errorf("two runners have the roots %v", roots)
	}
}

func TestDerivationMustBuildTheWantedPath(t *testing.T) {
	s := newTransferScene(t)
	req := s.request(0)
	req.Derivation = s.derivations[1]
	req.Source = "source"

	_, err := s.Build(t.Context(), req)
	wantText(t, fmt.Sprint(err), "builds "+s.runners[1])
	s.assertClean(s.Builder, "")

	req.Derivation = s.derivations[0]
	req.Source = "unreachable"
	if _, err := s.Build(t.Context(), req); !errors.Is(err, ErrUnavailable) {
		t.Errorf("without the system and the derivation: %v", err)
	}
}

func TestSourceProvidesRunnerWithoutDerivation(t *testing.T) {
	s := newTransferScene(t)
	req := s.request(0)
	req.Source = "source"
	s.build(req)
	s.wantSent("library", "runner")
}

func TestBadPeersAreSkipped(t *testing.T) {
	s := newTransferScene(t)
	s.idleTimeout = 3 * time.Second

	log := s.build(s.request(0, "unreachable", "option", "foreign", "empty", "partial", "garbage", "truncated", "reset", "silent", "source"))
	wantText(t, log,
		"from unreachable: no route to host",
		`from option: the host lists "--delete"`,
		`from foreign: the host lists "/etc/`,
		"from empty: the host lists a closure without",
		"from partial: the closure is incomplete",
		"from garbage: the import of",
		"from truncated: the import of",
		"the connection was reset",
		"received no data for",
		"from source in")
}

func TestSubstituterComesBeforePeers(t *testing.T) {
	s := newTransferScene(t)
	s.build(s.request(0, "source"))
	cache := "file://" + t.TempDir()
	s.runNix("nix", "copy", "--to", cache, s.runners[0])
	s.must(s.SetRoots("1-7"))
	s.collectGarbage()
	s.peers.sent = nil

	s.Builder.cfg.Env = append(slices.Clone(s.Builder.cfg.Env), "NIX_CONFIG="+s.lookupEnv("NIX_CONFIG")+"substituters = "+cache+"\nrequire-sigs = false\n")
	s.build(s.request(0, "source"))
	s.wantSent()
}

func TestCopySurvivesGarbageCollection(t *testing.T) {
	s := newTransferScene(t)
	s.build(s.request(0, "source"))
	s.must(s.SetRoots("1-7"))
	s.peers.sent = nil

	s.peers.beforeExport = s.collectGarbage
	s.build(s.request(1, "source"))
	s.wantSent("runner", "library", "runner")
}

func TestBuildAndFetchOfOnePathCopyItOnce(t *testing.T) {
	s := newTransferScene(t)
	fetched := make(chan error)
	go func() { fetched <- s.Fetch(t.Context(), "kept", s.runners[0], []string{"source"}) }()
	s.build(s.request(0, "source"))
	s.must(<-fetched)
	s.wantSent("library", "runner")
}

func TestFetchHoldsDerivationWithoutBuildingIt(t *testing.T) {
	s := newTransferScene(t)
	s.must(s.Fetch(t.Context(), "kept", s.derivations[0], []string{"source"}))
	s.must(s.Close())
	s.Builder = s.openBuilder()
	s.collectGarbage()

	if got := s.Roots()["kept"]; !slices.Equal(got, s.derivations[:1]) || fileExists(s.runners[0]) {
		t.Errorf("the roots are %q, and the runner exists: %t", got, fileExists(s.runners[0]))
	}
	if _, err := s.Build(t.Context(), Request{UID: "1-7", Name: "web", Want: &logv1.Runner{StorePath: s.derivations[0]}}); !errors.Is(err, ErrShape) {
		t.Errorf("a derivation as a runner: %v", err)
	}
}

func TestRootsLeavesOutIncompleteClosure(t *testing.T) {
	s := newTransferScene(t)
	s.build(s.request(0, "source"))
	s.must(os.Remove(s.library))

	if paths, isListed := s.Roots()["1-7"]; !isListed || len(paths) > 0 {
		t.Errorf("the holder is listed: %t, with %q", isListed, paths)
	}
	if _, err := s.ListClosure(s.runners[0]); !errors.Is(err, ErrNotHeld) {
		t.Errorf("the closure is offered: %v", err)
	}

	// The error names a command that lets the next try succeed.
	_, err := s.Build(t.Context(), s.request(0, "source"))
	wantText(t, fmt.Sprint(err), "nix-store --delete --ignore-liveness $(nix-store --query --referrers-closure "+s.library+")")
	s.runNix("nix-store", "--delete", "--ignore-liveness", s.library, s.runners[0])
	s.build(s.request(0, "source"))
}

// Nix registers a path before its files are on the disk.
func TestPathThatPowerCutHasEmptiedIsCopiedAgain(t *testing.T) {
	s := newTransferScene(t)
	s.build(s.request(0, "source"))
	s.must(s.SetRoots("1-7"))
	s.must(errors.Join(os.Chmod(s.library, 0o644), os.Truncate(s.library, 0)))

	s.build(s.request(0, "source"))
	if content, _ := os.ReadFile(s.library); string(content) != "a library\n" {
		t.Errorf("the library has %q", content)
	}
}

func TestBuiltRunnerSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	h := newHostIn(t, disk.Dir)
	b := h.openBuilder()
	runner := mustBuild(t, b, scriptRequest(t, "1-7", "web", runnerScript)).StorePath
	b.Close()

	disk.CutPower()
	disk.PowerOn()
	h = newHostIn(t, disk.Dir)
	h.runNix("nix-store", "--gc")
	h.runNix("nix-store", "--verify-path", runner)
	if got := h.openBuilder().Roots()["1-7"]; !slices.Equal(got, []string{runner}) {
		t.Errorf("the roots are %q", got)
	}
}

func TestImportIsKeptForADay(t *testing.T) {
	s := newTransferScene(t)
	runner := s.runners[0]
	for name, export := range map[string]io.Reader{"a dependency": s.export(runner), "the path itself": s.export()} {
		if err := s.Import(t.Context(), runner, export); !errors.Is(err, nixstore.ErrIncomplete) {
			t.Errorf("without %s: %v", name, err)
		}
	}
	s.must(s.Import(t.Context(), runner, s.export(s.library, runner)))

	// Neither a restart nor a holder shortens the day.
	s.must(s.Close())
	s.Builder = s.openBuilder()
	s.must(errors.Join(s.SetRoots("1-7", runner), s.SetRoots("1-7")))
	s.releaseExpired()
	s.collectGarbage()
	if closure, err := s.ListClosure(runner); !slices.Equal(closure, []string{s.library, runner}) {
		t.Fatalf("the closure is %q: %v", closure, err)
	}

	s.held[runner].KeptUntil = time.Now().Add(-time.Second)
	s.releaseExpired()
	s.collectGarbage()
	if fileExists(runner) {
		t.Error("the path is kept after its day")
	}
}

func TestExportIsLimitedToTheClosure(t *testing.T) {
	s := newTransferScene(t)
	s.build(s.request(0, "source"))
	s.build(s.request(1, "source"))

	var got bytes.Buffer
	if err := s.Export(t.Context(), s.runners[0], s.runners[1:], &got); err == nil || got.Len() > 0 {
		t.Errorf("another runner gives %d bytes: %v", got.Len(), err)
	}
	s.must(s.Export(t.Context(), s.runners[0], []string{s.library}, &got))
	if !strings.Contains(got.String(), "a library") || strings.Contains(got.String(), "microvm-run") {
		t.Errorf("the export of the library is %q", &got)
	}
}

func TestFindMissingTakesMorePathsThanArgumentsCan(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	var paths []string
	for i := range 30_000 {
		paths = append(paths, fmt.Sprintf("%s/%032d-%0200d", h.store, i, i))
	}
	if missing, err := h.openBuilder().FindMissing(t.Context(), paths); !slices.Equal(missing, paths) {
		t.Errorf("%d of %d paths are missing: %v", len(missing), len(paths), err)
	}
}
