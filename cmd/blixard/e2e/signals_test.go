package e2e

import (
	"os"
	"syscall"
	"testing"
	"time"
)

// Neither a closed terminal nor the end of the program that reads its log ends a daemon.
func TestDaemonSurvivesHangupAndBrokenPipe(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, longLease)
	n := c.nodes[0]
	pid := n.cmd.Process.Pid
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
	n.cmd = n.serveCommand("--log-level", "debug")
	n.cmd.Stdout, n.cmd.Stderr = writer, writer
	if err := n.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	writer.Close()
	cmd, ended := n.cmd, make(chan struct{})
	n.ended = ended
	go func() { cmd.Wait(); close(ended) }()
	reader.Close()
	n.Await()
	c.AwaitReady()
	for range 3 { // each is logged
		c.Must("cluster", "status")
	}
	if !n.Alive() || n.cmd.Process.Pid == pid {
		t.Error("the daemon has ended")
	}
}
