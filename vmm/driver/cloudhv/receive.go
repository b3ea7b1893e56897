package cloudhv

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/executor/migrate"
)

// PrepareIncoming makes cloud-hypervisor start without a machine, which then arrives with the guest.
func (d *Driver) PrepareIncoming(dir driver.Dir, c driver.Command) (driver.Command, error) {
	if err := ExpectGuest(dir, c.Argv[1:]); err != nil {
		return c, err
	}
	c.Argv = d.baseArgv(dir)
	return c, nil
}

// Load passes a guest from another host to the hypervisor: see migrate.Loader.
func (mon monitor) Load(ctx context.Context, from migrate.Stream) error {
	defer from.Close()
	stop := context.AfterFunc(ctx, func() { _ = from.Close() })
	defer stop()

	answer := loadedAnswer
	err := mon.loadGuest(ctx, bufio.NewReaderSize(from, blockBytes))
	if err != nil {
		answer = err.Error()
	}
	_, _ = io.WriteString(streamWriter{from}, answer) // without an answer, the source keeps its guest
	_ = from.CloseWrite()

	// A close with unread data would reset the connection, and could discard the answer.
	timeout := time.AfterFunc(httpvm.Timeout, func() { _ = from.Close() })
	defer timeout.Stop()
	_, _ = io.Copy(io.Discard, from)
	return err
}

func (mon monitor) loadGuest(ctx context.Context, from io.Reader) error {
	own, err := takeHostFiles(mon.api.dir)
	if err != nil {
		return err
	}
	mon.api.isLoading.Store(true)
	defer mon.api.isLoading.Store(false)

	// The hypervisor answers this request when the guest has arrived.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	dir := mon.api.dir
	url := "unix:" + dir.SocketArg(dir.LiveSocketPath(driver.IncomingSocket))
	go func() {
		if err := mon.api.put(ctx, "vm.receive-migration", map[string]string{"receiver_url": url}); err != nil {
			cancel(err)
		}
	}()

	conn, err := dialIncoming(ctx, dir)
	if err != nil {
		return fmt.Errorf("cloud-hypervisor does not accept the guest: %w", err)
	}
	defer conn.Close()

	err = relayGuest(patientConn{conn}, from, own)
	if errors.Is(err, errRefused) {
		return fmt.Errorf("%w: %s", err, lastLogLines(dir))
	}
	return err
}

func dialIncoming(ctx context.Context, dir driver.Dir) (conn *net.UnixConn, err error) {
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	err = retry(ctx, func() (bool, error) {
		conn, err = driver.DialHypervisor(ctx, filepath.Join(dir.Run, driver.IncomingSocket))
		return !httpvm.IsNotListening(err), err
	})
	return conn, err
}

// lastLogLines returns the end of the hypervisor's own output. Fatal errors go to the console.
func lastLogLines(dir driver.Dir) string {
	time.Sleep(100 * time.Millisecond) // the shim copies the output from a pipe
	return cmp.Or(driver.FileExcerpt(filepath.Join(dir.Run, httpvm.LogFile)), driver.Excerpt(dir.ConsoleTail()))
}

// relayGuest passes requests on, up to the guest's state. The source host is not trusted, so no request of it can
// run the guest, or open a file.
func relayGuest(hypervisor io.ReadWriter, source io.Reader, own hostFiles) error {
	for {
		next, err := readRequest(source)
		if err != nil {
			return fmt.Errorf("read from the source host: %w", err)
		}
		if err := relayRequest(hypervisor, source, next, own); err != nil {
			return err
		}
		if next.command == commandState {
			break
		}
	}

	if err := (request{command: commandCompletePaused}).writeTo(hypervisor); err != nil {
		return err
	}
	return readOK(hypervisor)
}

func relayRequest(hypervisor io.ReadWriter, source io.Reader, next request, own hostFiles) (err error) {
	var contentBytes int64
	switch next.command {
	case commandStart:
		next.payload = nil // the hypervisor would read it as the next request
	case commandConfig:
		next.payload, err = own.adaptConfig(next.payload)
	case commandMemory:
		_, contentBytes, err = parseRanges(next.payload)
	case commandState:
	default:
		err = fmt.Errorf("the source host has sent the command %d", next.command)
	}
	if err != nil {
		return err
	}

	if err := next.writeTo(hypervisor); err != nil {
		return fmt.Errorf("write to cloud-hypervisor: %w", err)
	}
	if _, err := io.CopyN(hypervisor, source, contentBytes); err != nil {
		return fmt.Errorf("copy the guest's memory: %w", err)
	}
	return readOK(hypervisor)
}

// ResumeIncoming runs a guest that has arrived. cloud-hypervisor announces its new location on its networks.
func (mon monitor) ResumeIncoming(ctx context.Context) error { return mon.Resume(ctx) }
