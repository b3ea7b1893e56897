package e2e

import (
	"strings"
	"sync"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Without a quorum, each command reports the cause and a valid next step.
func TestCommandsReportMissingQuorum(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.Node(2).Kill()
	c.Node(3).Kill()
	var all sync.WaitGroup
	defer all.Wait()
	for _, command := range []string{
		"vm list", "vm get a", "vm explain a", "vm history a", "vm stop a", "vm logs a", "vm logs -f a",
		"events", "events -f", "vm list -w", "node list", "node get n1", "node cordon n1", "node drain n1",
		"snapshot list", "snapshot get a", "volume list", "network list", "image list",
		"cluster pins", "cluster backup -", "cluster settings set --lease 20s",
	} {
		all.Go(func() {
			r := c.Run(append(strings.Fields(command), "--server", c.Node(1).Addr, "--timeout", "10s")...)
			if r.code != failure.ExitNoQuorum || !strings.Contains(r.err, "next:") {
				t.Errorf("%s: %s", command, r)
			}
		})
	}
}
