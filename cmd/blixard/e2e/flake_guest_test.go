package e2e

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestFlakeVMHasAgentPortsAndConsole(t *testing.T) {
	t.Parallel()
	checkFlakeGuest(t)
}

func TestRunFlakeVMWithOwnUserNetwork(t *testing.T) {
	skipUnlessSlow(t)
	t.Parallel()
	checkFlakeGuest(t, `net="-netdev user,id=own -device virtio-net-device,netdev=own"`)
}

func checkFlakeGuest(t *testing.T, settings ...string) {
	settings = append(settings, bootingLines(t)...)
	c, address := startNixCluster(t, 1), fmt.Sprint("127.0.0.1:", freePort(t))
	flake := c.writeFlake("one", append(settings, `append="$append ip=10.0.2.15::10.0.2.2:255.255.255.0::eth0:off"`)...)
	c.Must("--timeout", "180s", "vm", "create", "web", "--flake", flake, "-p", address+":7", "--health", "agent")
	c.Await("web", bootTimeout, "is healthy", healthIs(logv1.HealthState_HEALTH_STATE_HEALTHY))
	c.expectOutput(`blixard-agent`, "exec", "web", "ls", "/run")
	c.expectOutput(`web-one`, "cp", "web:/proc/sys/kernel/hostname", "-")
	if r := c.RunInput("typed-text\n", "vm", "console", "web"); r.code != 0 {
		t.Error(r)
	}
	c.Eventually(time.Minute, "the console and the port echo", func() error {
		if log := c.Must("logs", "web"); !strings.Contains(log, "typed-text") {
			return fmt.Errorf("the console has %q", log)
		}
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(10 * time.Second))
		io.WriteString(conn, "ping")
		_, err = io.ReadFull(conn, make([]byte, 4))
		return err
	})
}
