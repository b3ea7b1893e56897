package e2e

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

func TestServersMoveAndCloneIsRefused(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	host := c.Add("--role", "host").Start()
	host.Join(c.Node(1))
	c.AwaitReady()
	servers := c.nodes[:3]
	readdress := func(n *Node, ip string) {
		n.Kill()
		address := freeAddress(t)
		n.Address = strings.Replace(address, "127.0.0.1", ip, 1)
	}
	awaitStatus := func(n *Node, words ...string) {
		t.Helper()
		c.Eventually(time.Minute, fmt.Sprint(n.Name, " shows ", words), func() error {
			s, err := n.Status()
			for _, word := range words {
				if err == nil && !strings.Contains(s.String(), word) {
					err = errors.New(s.String())
				}
			}
			return err
		})
	}

	n3 := c.Node(3)
	old := *n3
	old.DataDir = n3.DataDir + "-clone"
	old.LogFile = n3.LogFile + "-clone"
	readdress(n3, "127.0.0.2")
	if out, err := exec.Command("cp", "-a", "--sparse=always", n3.DataDir, old.DataDir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	awaitStatus(n3.Start(), n3.Address, "There is a quorum")

	n3.Kill()
	defer old.Start().Kill()
	c.Eventually(time.Minute, "the clone is refused", func() error {
		if log := old.LogTail(2000); old.Alive() || !strings.Contains(log, "outdated clone of the server n3") || !strings.Contains(log, "remove --lost n3") {
			return errors.New(log)
		}
		return nil
	})

	readdress(servers[0], "127.0.0.1")
	readdress(servers[1], "127.0.0.3")
	readdress(servers[2], "127.0.0.4")
	addresses := []string{strings.Replace(servers[0].Address, "127.0.0.1", "localhost", 1), servers[1].Address, servers[2].Address}
	servers[0].Flags = append(servers[0].Flags, "--advertise", addresses[0])
	awaitStatus(n3.Start(), "does not vote", "--moved")
	n3.Kill()
	for _, n := range servers {
		n.Flags = append(n.Flags, "--moved", "--moved-servers", strings.Join(addresses, ","))
		n.Start()
	}
	awaitStatus(host, addresses...)
	c.AwaitReady()
	c.Must(createTicker("web")...)
}

func TestAddressThatWontLastIsRefused(t *testing.T) {
	t.Parallel()
	c := newLocal(t).Cluster
	c.Must("cluster", "init")
	c.Fails(failure.ExitConflict, []string{"link-local", "use a permanent address"}, "node", "invite", "--advertise", "169.254.3.4:7946")
	c.invite("--advertise", freeAddress(t))
}
