package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/mtls"
)

// sharedConfig is the configuration of several machines, whose invitation is behind a link, as with sops-nix.
type sharedConfig struct {
	t   *testing.T
	dir string
}

func newSharedConfig(t *testing.T) sharedConfig {
	s := sharedConfig{t, t.TempDir()}
	putFile(t, s.dir+"/blixard.toml", fmt.Sprintf("invitation_file = %q\n", s.dir+"/secrets/invitation"))
	return s
}

// addTo returns a new node with the configuration.
func (s sharedConfig) addTo(c *Cluster) *Node { return c.Add("--config", s.dir+"/blixard.toml") }

// activate points the link at a new directory with an invitation.
func (s sharedConfig) activate(invitation string) {
	generation := s.t.TempDir()
	putFile(s.t, generation+"/invitation", "\ufeff"+strings.TrimSpace(invitation)+"\r\n")
	orPanic(0, os.Symlink(generation, s.dir+"/next"))
	orPanic(0, os.Rename(s.dir+"/next", s.dir+"/secrets"))
}

// awaitNoCluster waits until the status of a node in no cluster has all of words.
func (n *Node) awaitNoCluster(words ...string) {
	n.t.Helper()
	n.cluster.Eventually(time.Minute, fmt.Sprint(n.Name, " reports ", words), func() error {
		status, err := n.Status()
		if err != nil {
			return err
		}
		if status.Id != "" {
			n.t.Fatalf("%s has joined", n.Name)
		}
		for _, word := range words {
			if !strings.Contains(status.Status.Message, word) {
				return errors.New(status.Status.Message)
			}
		}
		return nil
	})
}

func (n *Node) awaitCluster() {
	n.t.Helper()
	n.cluster.Eventually(time.Minute, n.Name+" is in a working cluster", func() error {
		status, err := n.Status()
		if err == nil && !status.Status.Quorum {
			return errors.New(status.Status.Message)
		}
		return err
	})
}

func (n *Node) reinstall() {
	n.Lose()
	orPanic(0, os.RemoveAll(n.DataDir))
	n.Start()
}

func TestHostsJoinByThemselves(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	config := newSharedConfig(t)
	server := c.Node(1)
	n2 := config.addTo(c).Start()
	n2.awaitNoCluster("keeps trying", "does not exist")
	c.Fails(failure.ExitConflict, []string{"does not exist"}, n2.atSocket("vm", "list")...)

	c.Fails(failure.ExitConflict, []string{"n1 is a member already"}, "node", "invite", "n1", "n2")
	invitation := c.printedToken("node", "invite", "n2", "n3", "--role", "host")
	if left := time.Until(invitation.ExpireTime.AsTime()); left < 29*24*time.Hour {
		t.Errorf("the invitation ends in %v", left)
	}

	server.Stop()
	config.activate(invitation.Secret)
	n2.awaitNoCluster("keeps trying", "cannot ask")
	server.Start().Await()
	n2.awaitCluster()
	if list := c.Must("token", "list"); !strings.Contains(list, " n3 ") || strings.Contains(list, "n2") {
		t.Errorf("only n3 can still join:\n%s", list)
	}

	// The machine is reinstalled, and the invitation is still open for n3.
	n2.reinstall()
	n2.awaitNoCluster("has stopped", "blixard node remove --lost n2", "blixard node invite n2")
	n3 := config.addTo(c).Start()
	n3.awaitCluster()

	c.AwaitOutput("Unreachable", "node", "get", "n2")
	c.Must("node", "remove", "--lost", "--off", "--yes", "n2")
	config.activate(c.Must("node", "invite", "n2", "--role", "host"))
	n2.awaitCluster()

	// A member needs no file.
	orPanic(0, os.Remove(config.dir+"/secrets"))
	n3.Stop()
	n3.Start().awaitCluster()

	for _, n := range []*Node{server, n2, n3} {
		if mtls.HasToken(n.LogTail(1 << 20)) {
			t.Errorf("the log of %s has the invitation", n.Name)
		}
	}
}

func TestFirstMachineKeepsItsClusterDespiteAnInvitation(t *testing.T) {
	t.Parallel()
	other := startCluster(t, 1)
	config := newSharedConfig(t)
	first := config.addTo(other).Start()
	first.awaitNoCluster("cluster init")
	other.Must(first.atSocket("cluster", "init")...)
	id := first.awaitStatus().Id

	// 'cluster join' would delete this empty cluster.
	config.activate(other.Must("node", "invite", first.Name))
	time.Sleep(3 * time.Second)
	first.Stop()
	first.Start().awaitCluster()
	time.Sleep(3 * time.Second)
	if now := first.awaitStatus().Id; now != id {
		t.Errorf("the node has moved from the cluster %s to %s", id, now)
	}
}

func TestSelfJoinIsRepeatedAfterACrash(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	config := newSharedConfig(t)
	config.activate(c.Must("node", "invite", "n2", "--role", "host"))
	n2 := config.addTo(c).Start()
	n2.awaitCluster()
	uid := c.Must("node", "get", "n2", "-o", "json")
	uid = uid[strings.Index(uid, `"uid"`):]
	uid, _, _ = strings.Cut(uid, "\n")

	// A power cut between the admission and the first write of the database leaves these files.
	n2.Lose()
	for _, name := range []string{daemon.DatabaseFile + "*", "host", "nix"} {
		for _, path := range orPanic(filepath.Glob(filepath.Join(n2.DataDir, name))) {
			orPanic(0, os.RemoveAll(path))
		}
	}
	putFile(t, n2.DataDir+"/joining", "")

	n2.Start().awaitCluster()
	if node := c.Must("node", "get", "n2", "-o", "json"); !strings.Contains(node, uid) {
		t.Errorf("the node had %s, and is now:\n%s", uid, node)
	}
}

func TestSelfJoinStops(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	config := newSharedConfig(t)
	revoked := c.printedToken("node", "invite", "n2")
	c.Must("token", "revoke", fmt.Sprint(revoked.Id))
	config.activate(revoked.Secret)
	n2 := config.addTo(c).Start()
	n2.awaitNoCluster("has stopped", "revoked", "blixard node invite n2")

	// Of two machines with one name, the first joins.
	twin := c.Add("--config", config.dir+"/blixard.toml")
	twin.Name = n2.Name
	twin.Start().awaitNoCluster("has stopped")
	config.activate(c.Must("node", "invite", "n2", "spare", "--role", "host"))
	winner := n2
	c.Eventually(time.Minute, "one of them has joined", func() error {
		if twin.awaitStatus().Id != "" {
			winner = twin
		} else if n2.awaitStatus().Id == "" {
			return errors.New("neither has")
		}
		return nil
	})
	loser := map[*Node]*Node{n2: twin, twin: n2}[winner]
	loser.awaitNoCluster("has stopped", "has joined with it already")
	loser.Stop()

	// The node loses its database, but not its disks. Even an invitation for any name doesn't make it join.
	winner.awaitCluster()
	config.activate(c.Must("node", "invite"))
	winner.Lose()
	orPanic(0, os.Remove(filepath.Join(winner.DataDir, daemon.DatabaseFile)))
	winner.Start().awaitNoCluster("has stopped", "is not empty")

	loser.Start().awaitNoCluster("has stopped", "a node named n2 exists")
}
