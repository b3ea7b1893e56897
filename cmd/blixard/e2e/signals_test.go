package e2e

import (
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"
)

// Neither a closed terminal nor the end of the program that reads its log ends a daemon.
func TestDaemonSurvivesHangupAndBrokenPipe(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	pid := n.PID
	for _, s := range []syscall.Signal{syscall.SIGHUP, syscall.SIGPIPE, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM} {
		n.Signal(s)
		time.Sleep(50 * time.Millisecond)
	}
	c.Must("cluster", "status")
	n.Kill()

	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	logFile := n.LogFile
	n.LogFile = fmt.Sprint("/proc/self/fd/", writer.Fd())
	n.Flags = append(n.Flags, "--log-level", "debug")
	n.Start().LogFile = logFile
	writer.Close()
	reader.Close()
	n.Await()
	c.AwaitReady()
	for range 3 { // each is logged
		c.Must("cluster", "status")
	}
	if !n.Alive() || n.PID == pid {
		t.Error("the daemon has ended")
	}
}
