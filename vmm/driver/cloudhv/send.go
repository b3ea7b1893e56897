package cloudhv

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/executor/migrate"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// A pass is a migration from cloud-hypervisor to its own host, which the host never lets complete. The host takes all
// memory from it, and sends the changed pages on. Two properties follow:
//
//   - Nothing depends on the hypervisor's log of changed pages, which misses received packets and late reads of disks.
//   - The hypervisor never pauses the guest itself, so it never resumes the guest either. It would pause after
//     the response to the last memory request, which a running guest's pass does not get.

const (
	// smallPassBytes is what a pass may send, and still be the last one of the running guest.
	smallPassBytes = 16 << 20
	// holdTimeout limits each step for which the guest is paused and no data flow.
	holdTimeout = 15 * time.Second
)

// Send copies the guest to another host: see migrate.Sender.
func (mon monitor) Send(ctx context.Context, cfg migrate.Config) error {
	mon.api.isSending.Store(true)
	defer mon.api.isSending.Store(false)

	t := &transfer{api: mon.api.api, cfg: cfg, pages: newPageFilter()}
	err := mon.checkSendable(ctx, cfg)
	if err == nil {
		err = t.run(ctx)
	}
	if err != nil {
		t.giveUp(context.WithoutCancel(ctx))
		return fmt.Errorf("%w: %w", migrate.ErrNotMigrated, err)
	}

	mon.ForbidResume()
	mon.api.hasLeft.Store(true)
	return nil
}

// checkSendable repeats the cluster's checks for the running process, which may be older than the host's facts.
func (mon monitor) checkSendable(ctx context.Context, cfg migrate.Config) error {
	const migrates = logv1.Capability_CAPABILITY_MIGRATE
	kind := hypervisor.Get(blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR)
	version, err := mon.QueryVersion(ctx)
	if err != nil {
		return err
	}
	if kind.IsTooOld(version, migrates) {
		return fmt.Errorf("it runs under cloud-hypervisor %.20s, and a live move needs version %s: move it with --offline",
			version, kind.Since(migrates))
	}

	drives, err := cfg.ListDrives(ctx)
	if err != nil {
		return err
	}
	if len(drives) > 0 {
		return fmt.Errorf("cloud-hypervisor can't copy the disk %.40s, which runs without copies: move the VM with --offline", drives[0])
	}
	return nil
}

// transfer is one attempt to send a guest.
type transfer struct {
	api      api
	cfg      migrate.Config
	pages    *pageFilter
	listener *net.UnixListener // for the hypervisor
	target   *bufio.Writer

	layout    json.RawMessage // of the guest's memory, from the first pass
	mayBeHeld bool            // the transfer may have paused the guest
	progress  migrate.Progress
}

// run returns nil if the target has the paused guest, and the offer is recorded.
func (t *transfer) run(ctx context.Context) error {
	if err := t.listen(); err != nil {
		return fmt.Errorf("listen for the guest: %w", err)
	}
	defer t.listener.Close()

	t.cfg.OnStep("open")
	const noDrive = ""
	stream, err := t.cfg.OpenStream(ctx, noDrive)
	if err != nil {
		return err
	}
	if err := t.sendAndConfirm(ctx, stream); err != nil {
		return err
	}

	t.cfg.OnStep("loaded")
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	if err := t.cfg.RecordOffer(ctx); err != nil {
		return err
	}
	t.cfg.OnStep("offered")
	return nil
}

func (t *transfer) listen() error {
	socket := t.cfg.Socket
	if err := os.Remove(socket); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		return err
	}
	if err := t.api.dir.GrantSocket(socket); err != nil {
		return errors.Join(err, listener.Close())
	}
	t.listener = listener
	return nil
}

// errLoaded is the cause with which the target's confirmation ends a transfer.
var errLoaded = errors.New("the target host has confirmed a guest that was not sent yet")

// sendAndConfirm sends the guest, waits for the target's answer, and closes the stream.
func (t *transfer) sendAndConfirm(ctx context.Context, stream migrate.Stream) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	context.AfterFunc(ctx, func() { _ = stream.Close() }) // interrupts a write, and the wait for the answer
	go func() { cancel(readAnswer(stream)) }()

	t.target = bufio.NewWriterSize(streamWriter{stream}, blockBytes)
	if err := t.sendGuest(ctx); err != nil {
		cancel(err) // the first cause counts, so an answer of the target explains a failed write
		return context.Cause(ctx)
	}

	select {
	case <-ctx.Done():
	case <-time.After(holdTimeout):
		return fmt.Errorf("the target host has not confirmed the guest within %s", holdTimeout)
	}
	if cause := context.Cause(ctx); !errors.Is(cause, errLoaded) {
		return cause
	}
	return nil
}

// readAnswer returns errLoaded, or why the target does not have the guest.
func readAnswer(stream io.Reader) error {
	const maxAnswerBytes = 1000
	answer, err := io.ReadAll(io.LimitReader(stream, maxAnswerBytes))
	switch {
	case string(answer) == loadedAnswer:
		return errLoaded
	case len(answer) > 0:
		return fmt.Errorf("the target host can't load the guest: %s", answer)
	case err != nil:
		return fmt.Errorf("the connection to the target host is broken: %w", err)
	}
	return errors.New("the target host has closed the connection")
}

// streamWriter limits the time of each write to another host.
type streamWriter struct{ stream migrate.Stream }

func (w streamWriter) Write(b []byte) (int, error) {
	_ = w.stream.SetWriteDeadline(time.Now().Add(holdTimeout)) // the write fails, too
	n, err := w.stream.Write(b)
	if err != nil {
		return n, fmt.Errorf("write to the target host: %w", err)
	}
	return n, nil
}

// sendGuest sends passes of the running guest while they get much smaller, and then one of the paused guest.
func (t *transfer) sendGuest(ctx context.Context) error {
	for previous := uint64(maxAddress); ; {
		t.cfg.OnStep("send")
		before := t.progress.SentBytes
		begin := time.Now()
		if err := t.sendPass(ctx, t.copyRunning); err != nil {
			return err
		}
		t.progress.ExpectedDowntimeMs = time.Since(begin).Milliseconds()

		sent := t.progress.SentBytes - before
		if sent <= smallPassBytes || sent > previous/2 {
			break
		}
		previous = sent
	}

	if err := t.pauseGuest(ctx); err != nil {
		return fmt.Errorf("pause the guest: %w", err)
	}
	t.cfg.OnStep("switchover")
	return t.sendPass(ctx, t.copyPaused)
}

func (t *transfer) pauseGuest(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	if err := t.awaitEndOfPass(ctx); err != nil {
		return err
	}

	t.progress.Phase = migrate.PreSwitchover
	t.cfg.OnProgress(t.progress)
	t.mayBeHeld = true
	return t.api.Pause(ctx)
}

// sendPass lets the hypervisor begin a pass, and calls copyMemory when the memory follows.
func (t *transfer) sendPass(ctx context.Context, copyMemory func(io.ReadWriter) error) error {
	conn, err := t.beginPass(ctx)
	if err != nil {
		return fmt.Errorf("cloud-hypervisor can't send the guest: %w", err)
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()

	source := patientConn{conn}
	if err := t.copyConfig(source); err != nil {
		return fmt.Errorf("copy the guest's configuration: %w", err)
	}
	if err := copyMemory(source); err != nil {
		return fmt.Errorf("copy the guest's memory: %w", err)
	}
	return t.target.Flush()
}

func (t *transfer) beginPass(ctx context.Context) (*net.UnixConn, error) {
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	if err := t.awaitEndOfPass(ctx); err != nil {
		return nil, err
	}

	url := "unix:" + t.api.dir.SocketArg(t.cfg.Socket)
	if err := t.api.put(ctx, "vm.send-migration", map[string]string{"destination_url": url}); err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = t.listener.Close() })
	defer stop()
	return t.listener.AcceptUnix()
}

// awaitEndOfPass waits until the hypervisor has noticed the end of a pass, and accepts requests about its guest again.
// Only the refusal of such a request shows a migration: vm.info keeps the state from its start.
func (t *transfer) awaitEndOfPass(ctx context.Context) error {
	return retry(ctx, func() (bool, error) {
		err := t.api.Call(ctx, http.MethodGet, "/api/v1/vm.counters", nil, nil)
		refusal, isRefused := errors.AsType[*httpvm.Error](err)
		return !isRefused || !strings.Contains(refusal.Message, "migrating"), err
	})
}

// expectRequest reads a request, which must have a given command.
func expectRequest(source io.Reader, want command) (request, error) {
	next, err := readRequest(source)
	if err == nil && next.command != want {
		return next, fmt.Errorf("cloud-hypervisor has sent the command %d instead of %d", next.command, want)
	}
	return next, err
}

// copyConfig confirms the requests that precede the memory. The target gets only those of the first pass.
func (t *transfer) copyConfig(source io.ReadWriter) error {
	start, err := expectRequest(source, commandStart)
	if err != nil {
		return err
	}
	if err := writeOK(source); err != nil {
		return err
	}

	config, err := expectRequest(source, commandConfig)
	if err != nil {
		return err
	}
	var parts struct {
		Layout json.RawMessage `json:"memory_manager_data"`
	}
	if err := json.Unmarshal(config.payload, &parts); err != nil || parts.Layout == nil {
		return errors.New("cloud-hypervisor has not described the guest's memory")
	}

	if t.layout == nil {
		t.layout = parts.Layout
		if err := errors.Join(start.writeTo(t.target), config.writeTo(t.target), t.target.Flush()); err != nil {
			return err
		}
	}
	if !bytes.Equal(parts.Layout, t.layout) {
		return errors.New("the layout of the guest's memory has changed during the move")
	}
	return writeOK(source)
}

// copyRunning copies the memory of a running guest once. It must not respond to the last request: see the top of this file.
//
// Version 53 has all memory in one request. Later versions send 64 MiB at a time, from the highest address down. So in
// both, the last request is the one with address 0.
func (t *transfer) copyRunning(source io.ReadWriter) error {
	for {
		memory, err := expectRequest(source, commandMemory)
		if err != nil {
			return err
		}
		ranges, err := t.copyRanges(source, memory)
		if err != nil {
			return err
		}

		if slices.ContainsFunc(ranges, func(r memoryRange) bool { return r.Address == 0 }) {
			return nil
		}
		if err := writeOK(source); err != nil {
			return err
		}
	}
}

// copyPaused copies the memory and the state of a paused guest.
func (t *transfer) copyPaused(source io.ReadWriter) error {
	next, err := expectRequest(source, commandMemory)
	for err == nil && next.command == commandMemory {
		if _, err := t.copyRanges(source, next); err != nil {
			return err
		}
		if err := writeOK(source); err != nil {
			return err
		}
		next, err = readRequest(source)
	}
	if err != nil {
		return err
	}
	if next.command != commandState {
		return fmt.Errorf("cloud-hypervisor has sent the command %d instead of the guest's state", next.command)
	}

	// Another last command would mean that the guest has run during the pass. This one gets no response, because
	// the process would then exit, and the guest could not continue here after a failure.
	if err := writeOK(source); err != nil {
		return err
	}
	if _, err := expectRequest(source, commandCompletePaused); err != nil {
		return err
	}
	t.cfg.OnStep("state")
	return next.writeTo(t.target)
}

// copyRanges copies the content that follows a memory request, and returns its ranges.
func (t *transfer) copyRanges(source io.Reader, memory request) ([]memoryRange, error) {
	ranges, total, err := parseRanges(memory.payload)
	if err != nil {
		return nil, err
	}

	t.progress.RemainingBytes = uint64(total)
	return ranges, t.pages.copyChanged(t.target, source, ranges, func(read, written uint64) {
		t.progress.RemainingBytes -= read
		t.progress.SentBytes += written
		t.cfg.OnProgress(t.progress)
	})
}

// giveUp returns the guest to this host. If a request fails, the monitor reports a paused guest, and the host resumes it.
func (t *transfer) giveUp(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, httpvm.Timeout)
	defer cancel()
	if err := t.awaitEndOfPass(ctx); err == nil && t.mayBeHeld {
		_ = t.api.Resume(ctx)
	}
}
