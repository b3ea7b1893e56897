package cli

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// confirmAfter runs a command on a terminal, and returns its exit code. Its question gets a yes when meanwhile has returned.
func (c *copyCluster) confirmAfter(command string, meanwhile func()) int {
	check := func(err error) {
		if err != nil {
			c.t.Fatal(err)
		}
	}
	user, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	check(err)
	defer user.Close()
	check(unix.IoctlSetPointerInt(int(user.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(user.Fd()), unix.TIOCGPTN)
	check(err)
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	check(err)

	code := make(chan int, 1)
	go func() {
		defer terminal.Close()
		args := append([]string{"--server", c.nodes[0].Address, "--no-wait"}, strings.Fields(command)...)
		code <- Run(c.t.Context(), args, terminal, io.Discard, terminal)
	}()

	_, err = bufio.NewReader(user).ReadString('?')
	check(err)
	meanwhile()
	_, err = user.WriteString("y\n")
	check(err)
	return <-code
}

func TestPruneKeepsAVMThatWasNotListed(t *testing.T) {
	c := newCopyCluster(t, 1)
	c.addImage()
	c.reportNetwork()
	const create = "create --name job --size 64m --network none postgres:17"
	c.want(create)

	c.confirmAfter("container prune", func() {
		c.want("rm job")
		c.want(create)
	})
	c.want("start job")
}

func TestRemovalAsOffCoversOnlyTheOutageThatWasShown(t *testing.T) {
	c := newMixedCopyCluster(t, 2, 1)
	c.silence(1)

	code := c.confirmAfter("node remove --lost --off n2", func() {
		c.Lock()
		id := c.nodes[1].ID
		responds := &logv1.SuspectOp{NodeId: id, Epoch: c.State.Node(id).Host.Epoch}
		c.Apply(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: responds}})
		c.Unlock()
		c.silence(1)
	})
	if code != failure.ExitConflict {
		t.Errorf("the exit code is %d, although n2 has responded during the question", code)
	}
	c.want("node remove --lost --off --no-wait -y n2")
}
