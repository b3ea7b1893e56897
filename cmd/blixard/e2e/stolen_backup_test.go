package e2e

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/testtier"
)

// stealProof returns the proof of a restore that the thief of a backup can sign. Later commands use the socket of the
// first node, because a new CA revokes the token of the test.
func (c *Cluster) stealProof() []byte {
	backup := orPanic(stateOf(testContext(c.t), c.Client()))
	c.env = append(c.env, "BLIXARD_TOKEN=", "BLIXARD_SERVER="+c.Node(1).Socket())
	return orPanic(gate.AuthorityOf(backup).ProveRestore(backup.Meta().ClusterId, backup.Meta().Generation+1))
}

func (n *Node) storedCA() string {
	return orPanic(mtls.Open(filepath.Join(n.DataDir, "tls"))).Fingerprint()
}

func (c *Cluster) presentCA() string {
	return strings.TrimSpace(c.Must("cluster", "ca", "fingerprint"))
}

func TestNewCAEndsThePowerOfAStolenBackup(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, oneServer)
	host := c.Node(2)
	c.startDiarist(host, "db")
	proof := c.stealProof()

	if steps := c.Must("cluster", "ca", "replace", "-y"); strings.Contains(steps, "Switch the machine") {
		t.Errorf("no server was evicted, but the steps are:\n%s", steps)
	}
	if host.storedCA() != c.presentCA() {
		t.Error("the command has ended, and the host has the old CA")
	}

	c.Node(1).Kill() // the host must refuse the proof by itself
	if status := sendProof(t, host, proof); status != http.StatusForbidden {
		t.Errorf("the proof of the old CA gets the status %d", status)
	}
}

func TestNewCAListsTheHostThatIsOff(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 2, oneServer)
	host := c.Node(2)
	proof := c.stealProof()

	host.Kill()
	c.Fails(failure.ExitPartial, []string{"n2: ", "blixard cluster verify-access"}, "cluster", "ca", "replace", "-y")
	c.Fails(failure.ExitPartial, []string{"n2: "}, "cluster", "verify-access")

	// The thief is usually faster than the host's request for a certificate.
	host.Start().Await()
	if status := sendProof(t, host, proof); status != http.StatusForbidden {
		t.Fatalf("the proof of the old CA gets the status %d", status)
	}

	awaitCA(c, host, c.presentCA())
	c.AwaitOutput("All nodes", "cluster", "verify-access")
}

func TestHostReturnsAfterTheProofOfAThief(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 2, oneServer)
	host := c.Node(2)
	c.startDiarist(host, "db")

	sendProof(t, host, c.stealProof())
	c.Eventually(time.Minute, "the guest has ended", func() error {
		if len(host.RunningVMs()) > 0 {
			return errors.New("it still runs")
		}
		return nil
	})
	marker := filepath.Join(host.DataDir, "superseded")
	if r := c.Run(host.atSocket("cluster", "status")...); !strings.Contains(r.err, "was stolen") || !strings.Contains(r.err, marker) {
		t.Fatalf("the host only advises joining the thief: %v", r)
	}

	host.must(os.Remove(marker))
	host.Stop()
	host.Start().Await()
	c.awaitDiary("db", afterOneShutdown)
	c.Must("cluster", "ca", "replace", "-y")
}
