package rpctest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/blixard/blixard/nixflake/eval"
	"github.com/blixard/blixard/nixflake/nixstore"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// Artifacts is the simplest hostapi.Artifacts.
type Artifacts struct{ dir string }

func (d Artifacts) Put(_ context.Context, r io.Reader, digest string, size uint64) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if DigestOf(b) != digest || uint64(len(b)) != size {
		return errors.New("corrupt")
	}
	return os.WriteFile(filepath.Join(d.dir, digest), b, 0o600)
}

func (d Artifacts) Open(_ context.Context, digest string) (*os.File, error) {
	return os.Open(filepath.Join(d.dir, digest))
}

func (d Artifacts) Has(digest string) (uint64, bool) {
	st, err := os.Stat(filepath.Join(d.dir, digest))
	if err != nil {
		return 0, false
	}
	return uint64(st.Size()), true
}

func (d Artifacts) Delete(digest string, _ time.Time) error {
	return os.Remove(filepath.Join(d.dir, digest))
}

// MeasureFiles implements hostapi.Space for a node that has only artifacts.
func (d Artifacts) MeasureFiles(context.Context) (*hostv1.MeasureFilesResponse, error) {
	digests, err := d.List()
	response := &hostv1.MeasureFilesResponse{}
	for _, digest := range digests {
		size, _ := d.Has(digest)
		response.Files = append(response.Files, &hostv1.MeasuredFile{Kind: blixardv1.SpaceKind_SPACE_KIND_IMAGES, Id: digest, Bytes: size})
	}
	return response, err
}

// List returns the stored digests.
func (d Artifacts) List() ([]string, error) {
	entries, err := os.ReadDir(d.dir)
	var digests []string
	for _, entry := range entries {
		digests = append(digests, entry.Name())
	}
	return digests, err
}

// DigestOf returns the digest of an artifact.
func DigestOf(b []byte) string {
	h := sha256.Sum256(b)
	return hex.EncodeToString(h[:])
}

// Logs has the same console for every VM, which exists once it is written to.
type Logs struct {
	mu   sync.Mutex
	text string
	file int // counts the logs that were removed
	// Build is the log of builds.
	Build *Logs
}

func (l *Logs) OpenLog(ctx context.Context, req *hostv1.ReadLogRequest) (hostapi.Log, error) {
	if req.Build {
		l = l.Build
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.text == "" {
		return nil, fs.ErrNotExist
	}

	ctx, cancel := context.WithCancel(ctx)
	reader := &logReader{logs: l, ctx: ctx, cancel: cancel, follow: req.Follow, file: l.file}
	if req.TailBytes != 0 {
		reader.at = max(0, len(l.text)-int(req.TailBytes))
	}

	// A position in a log that was removed does not count.
	var file, at int
	if _, err := fmt.Sscanf(req.Position, "%d.%d", &file, &at); err == nil && file == l.file {
		reader.at = at
	}
	return reader, nil
}

// Append writes to the log.
func (l *Logs) Append(s string) {
	l.mu.Lock()
	l.text += s
	l.mu.Unlock()
}

// Remove ends the log, as when its VM leaves the host.
func (l *Logs) Remove() {
	l.mu.Lock()
	l.text = ""
	l.file++
	l.mu.Unlock()
}

type logReader struct {
	logs     *Logs
	ctx      context.Context
	cancel   context.CancelFunc
	follow   bool
	file, at int
}

func (r *logReader) Read(b []byte) (int, error) {
	for {
		r.logs.mu.Lock()
		isRemoved := r.logs.file != r.file
		text := r.logs.text
		r.logs.mu.Unlock()

		if isRemoved {
			return 0, io.EOF
		}
		if r.at < len(text) {
			n := copy(b, text[r.at:])
			r.at += n
			return n, nil
		}
		if !r.follow {
			return 0, io.EOF
		}

		if !ctxtime.Sleep(r.ctx, 5*time.Millisecond) {
			return 0, r.ctx.Err()
		}
	}
}

func (r *logReader) Position() string { return fmt.Sprintf("%d.%d", r.file, r.at) }

func (r *logReader) Close() error {
	r.cancel()
	return nil
}

// Guests returns fixed stats, and records console input.
type Guests struct {
	node string
	// Running is the result of Stats.
	Running []*blixardv1.VMStats
	// Typed has the uid and the data of each WriteConsole.
	Typed []string
	// Program is the main program, which starts again for each client; empty: none.
	Program []string
}

func (g *Guests) Stats(context.Context) []*blixardv1.VMStats { return g.Running }

// WithAgent connects to a real agent, which runs programs on this machine.
func (g *Guests) WithAgent(ctx context.Context, uid string, do func(*agent.Client) error) error {
	host, guest := net.Pipe()
	server := &agent.Server{Defaults: agent.Command{Env: []string{"GUEST=" + g.node + " " + uid}}}
	if len(g.Program) > 0 {
		program := agent.NewMain(io.Discard)
		server.Main = func(string) (*agent.Main, error) { return program, nil }
		go func() {
			exit := program.Run(agent.Command{Argv: g.Program}, nil)
			program.Finish(ctx, exit)
		}()
	}
	go func() { _ = server.Serve(guest) }() // the client's calls fail if the agent does

	agentClient := agent.NewClient(host)
	defer agentClient.Close()
	return do(agentClient)
}

func (g *Guests) WriteConsole(_ context.Context, uid string, data []byte) error {
	g.Typed = append(g.Typed, uid+" "+string(data))
	return nil
}

// StorePath is a valid path in a Nix store.
const StorePath = "/nix/store/0123456789abcdfghijklmnpqrsvwxyz-microvm-run"

// Closures is a Nix store that maps store paths to their export functions. Each path is its own closure.
type Closures map[string]func(ctx context.Context, w io.Writer) error

var errNoRoot = fmt.Errorf("the path has no root: %w", fs.ErrNotExist)

func (f Closures) ListClosure(path string) ([]string, error) {
	if f[path] == nil {
		return nil, errNoRoot
	}
	return []string{path}, nil
}

func (f Closures) ExportClosure(ctx context.Context, path string, _ []string, w io.Writer) error {
	if f[path] == nil {
		return errNoRoot
	}
	return f[path](ctx, w)
}

func (f Closures) FindMissingPaths(_ context.Context, paths []string) (missing []string, _ error) {
	for _, path := range paths {
		if f[path] == nil {
			missing = append(missing, path)
		}
	}
	return missing, nil
}

// ImportClosure stores an export as the content of a missing path. An export without paths leaves that path missing.
func (f Closures) ImportClosure(_ context.Context, path string, export io.Reader) error {
	content, err := io.ReadAll(export)
	if err != nil || f[path] != nil {
		return err
	}
	if string(content) == nixstore.EmptyExport {
		return nixstore.ErrIncomplete
	}

	f[path] = func(_ context.Context, w io.Writer) error {
		_, err := w.Write(content)
		return err
	}
	return nil
}

// Flakes evaluates flakes.
type Flakes func(*blixardv1.EvaluateFlakeRequest) (*eval.Result, error)

func (f Flakes) EvaluateFlake(_ context.Context, req *blixardv1.EvaluateFlakeRequest, _ func(string)) (*eval.Result, error) {
	return f(req)
}

type nix struct {
	Closures
	Flakes
}

// EchoMigrations answers each transfer with its input in upper case. A nil value is a node that does not run VMs.
type EchoMigrations struct {
	// Refuse, if set, is the result of AdmitTransfer.
	Refuse error
	// Admitted gets each transfer, and Ended its result.
	Admitted chan hostapi.Transfer
	Ended    chan error
}

// NewEchoMigrations returns a host that admits each transfer.
func NewEchoMigrations() *EchoMigrations {
	return &EchoMigrations{Admitted: make(chan hostapi.Transfer, 10), Ended: make(chan error, 10)}
}

func (m *EchoMigrations) AdmitTransfer(_ context.Context, t hostapi.Transfer) (func(context.Context, hostapi.Stream) error, error) {
	if m == nil {
		return nil, errors.New("this node does not run VMs")
	}
	m.Admitted <- t
	if m.Refuse != nil {
		return nil, m.Refuse
	}

	return func(ctx context.Context, source hostapi.Stream) error {
		defer source.Close()
		stopClosing := context.AfterFunc(ctx, func() { _ = source.Close() })
		defer stopClosing()

		err := echoInUpperCase(source)
		m.Ended <- err
		return err
	}, nil
}

func echoInUpperCase(stream io.ReadWriter) error {
	input, err := io.ReadAll(stream)
	if err != nil {
		return err
	}
	_, err = stream.Write(bytes.ToUpper(input))
	return err
}

// ExportVolume writes its arguments.
func (*EchoMigrations) ExportVolume(_ context.Context, uid string, migration uint64, volume string, w io.Writer) error {
	_, err := fmt.Fprint(w, uid, " ", migration, " ", volume)
	return err
}

// noBlocks implements hostapi.Blocks for a node without microvm.nix.
type noBlocks struct{}

func (noBlocks) KeepBlocks(context.Context, []*blixardv1.BlockedService) ([]*blixardv1.BlockedService, error) {
	return nil, nil
}

func (noBlocks) LiftBlock(context.Context, string, string) error { return nil }
