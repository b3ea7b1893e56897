package guestconn

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
)

func TestPingWaitsUntilAgentListensOnVsock(t *testing.T) {
	t.Parallel()
	run := t.TempDir()
	hypervisor, err := net.Listen("unix", filepath.Join(run, driver.VsockSocket))
	if err != nil {
		t.Fatal(err)
	}
	defer hypervisor.Close()
	var refusals atomic.Int32
	refusals.Store(3)
	go func() {
		for {
			c, err := hypervisor.Accept()
			if err != nil {
				return
			}
			if line, _ := bufio.NewReader(c).ReadString('\n'); line == "CONNECT 1\n" && refusals.Add(-1) < 0 {
				fmt.Fprint(c, "OK 1073741824\n")
				_ = new(agent.Server).Serve(c)
			} else if refusals.Load() == 100 {
				hypervisor.Close()
			}
			c.Close()
		}
	}()
	first := new(Agents)
	second := new(Agents)
	defer second.Close()
	if err := first.Ping(probeContext(t, ""), run); err != nil {
		t.Fatal(err)
	}
	refusals.Store(103) // the hypervisor exits before its guest listens
	first.Close()
	if err := second.Ping(probeContext(t, ""), run); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("after the exit: %v", err)
	}
}
