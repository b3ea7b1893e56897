package qemu

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/drivertest"
	"github.com/blixard/blixard/vmm/shim"
)

// waitTimeout is long enough for a busy machine.
const waitTimeout = 90 * time.Second

func TestHungQMPTimesOut(t *testing.T) {
	dir := drivertest.SocketDir(t)
	l, err := net.Listen("unix", filepath.Join(dir, driver.QMPSocket))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go io.Copy(io.Discard, c) // never responds
		}
	}()
	q := New(Machine{}, slog.New(slog.DiscardHandler))
	mon := q.OpenMonitor(driver.Dir{Run: dir}, func(driver.State) { t.Error("ready") })
	if err := mon.RequestStop(t.Context(), nil); !errors.Is(err, errNoQMP) {
		t.Error(err)
	}
	mon.Close()
}

// QEMU reports the stop of the vCPUs, and then flushes the disks. It answers no command until that is done.
func TestPauseWaitsForSlowFlush(t *testing.T) {
	dir := drivertest.SocketDir(t)
	l, err := net.Listen("unix", filepath.Join(dir, driver.QMPSocket))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()

		fmt.Fprintln(c, `{"QMP":{}}`)
		lines := bufio.NewScanner(c)
		for id := 1; lines.Scan(); id++ {
			answer := `{}`
			switch command := lines.Text(); {
			case strings.Contains(command, `"stop"`):
				fmt.Fprintln(c, `{"event":"STOP"}`)
				time.Sleep(qmpTimeout + 500*time.Millisecond)
			case strings.Contains(command, "query-status"):
				answer = `{"status":"running"}`
			case strings.Contains(command, "query-jobs"), strings.Contains(command, "query-named-block-nodes"):
				answer = "[]"
			}
			fmt.Fprintf(c, `{"return":%s,"id":%d}`+"\n", answer, id)
		}
	}()

	running := make(chan struct{}, 1)
	mon := New(Machine{}, slog.New(slog.DiscardHandler)).OpenMonitor(driver.Dir{Run: dir}, func(driver.State) { trySignal(running) })
	defer mon.Close()
	<-running
	if err := mon.Pause(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestGuestResumesAfterFullDisk(t *testing.T) {
	defer func(d time.Duration) { monitorTick = d }(monitorTick)
	monitorTick = 20 * time.Millisecond
	dir := drivertest.SocketDir(t)
	l, err := net.Listen("unix", filepath.Join(dir, driver.QMPSocket))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	commands := make(chan string, 16)
	go func() { // a fake QEMU whose guest runs, and then fills the disk
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		fmt.Fprintln(c, `{"QMP":{}}`)
		status := "running"
		asked := 0
		lines := bufio.NewScanner(c)
		for id := 1; lines.Scan(); id++ {
			commands <- lines.Text()
			answer := `{}`
			if strings.Contains(lines.Text(), "query-status") {
				asked++
				answer = fmt.Sprintf(`{"status":%q}`, status)
			} else if strings.Contains(lines.Text(), "query-jobs") || strings.Contains(lines.Text(), "query-named-block-nodes") {
				answer = "[]"
			}
			fmt.Fprintf(c, `{"return":%s,"id":%d}`+"\n", answer, id)
			if asked == 2 && status == "running" { // the monitor has seen the guest run
				status = "io-error"
				for _, full := range []bool{true, true, true, false} { // each pending write fails
					fmt.Fprintf(c, `{"event":"BLOCK_IO_ERROR","data":{"device":"d0","nospace":%t,"action":%q}}`+"\n", full, map[bool]string{true: "stop", false: "report"}[full])
				}
			}
		}
	}()
	warned := make(chan struct{}, 1)
	q := New(Machine{}, slog.New(slog.NewTextHandler(notifyWriter(warned), nil)))
	ready := make(chan struct{})
	isPaused := make(chan struct{})
	sent := map[driver.State]chan struct{}{driver.Running: ready, driver.OutOfSpace: isPaused}
	mon := q.OpenMonitor(driver.Dir{Run: dir}, func(state driver.State) {
		if c := sent[state]; c != nil {
			close(c)
			delete(sent, state)
		}
	})
	defer mon.Close()
	for _, c := range []chan struct{}{ready, warned, isPaused} {
		select {
		case <-c:
		case <-time.After(20 * time.Second):
			t.Fatal("it has not seen the guest run, and then stand still")
		}
	}
	for {
		select {
		case c := <-commands:
			if strings.Contains(c, `"cont"`) {
				return
			}
		case <-time.After(waitTimeout):
			t.Fatal("it was not told to go on")
		}
	}
}

// QEMU must quit after an internal KVM error, so that the VM restarts. Otherwise the VM would stay
// Running.
func TestKVMInternalErrorEndsQEMU(t *testing.T) {
	dir := drivertest.SocketDir(t)
	l, err := net.Listen("unix", filepath.Join(dir, driver.QMPSocket))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	quit := make(chan struct{})
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		fmt.Fprintln(c, `{"QMP":{}}`)
		status := "running"
		asked := 0
		lines := bufio.NewScanner(c)
		for id := 1; lines.Scan(); id++ {
			answer := `{}`
			switch line := lines.Text(); {
			case strings.Contains(line, "query-status"):
				asked++
				answer = fmt.Sprintf(`{"status":%q}`, status)
			case strings.Contains(line, "query-jobs"), strings.Contains(line, "query-named-block-nodes"):
				answer = "[]"
			}
			fmt.Fprintf(c, `{"return":%s,"id":%d}`+"\n", answer, id)
			if strings.Contains(lines.Text(), `"quit"`) {
				close(quit)
				return
			}
			if asked == 2 && status == "running" { // the monitor has seen the guest run
				status = "internal-error"
				fmt.Fprintln(c, `{"event":"STOP"}`)
			}
		}
	}()
	q := New(Machine{}, slog.New(slog.DiscardHandler))
	mon := q.OpenMonitor(driver.Dir{Run: dir}, func(driver.State) {})
	defer mon.Close()
	select {
	case <-quit:
	case <-time.After(waitTimeout):
		t.Fatal("QEMU was not ended")
	}
	if e := mon.ClassifyExit(shim.Exit{}, true); e.Reason != vocab.Crashed || e.Code == 0 {
		t.Errorf("it ended by %+v", e)
	}
}

// notifyWriter signals each line of a log.
type notifyWriter chan struct{}

func (w notifyWriter) Write(b []byte) (int, error) {
	w <- struct{}{}
	return len(b), nil
}
