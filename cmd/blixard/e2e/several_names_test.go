package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

// Each command that takes several names prints one table, or a line for each name.
func TestCommandsOfSeveralNamesPrintOneTable(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	for _, name := range []string{"a", "b"} {
		c.Must("vm", "create", name, "--on-host-loss", "replace", "--process", "--", "/bin/sleep", "1000")
	}
	for i, name := range []string{"a", "b", "c", "d"} {
		c.Must("volume", "create", name, "--size", "1")
		file := filepath.Join(t.TempDir(), name)
		putFile(t, file, name)
		c.Must("secret", "create", name, file)
		c.Must("network", "create", name, fmt.Sprintf("10.%d.0.0/24", i+1))
	}
	tested := map[string]bool{
		// These commands only read, or need other kinds of VMs.
		"node stats": true, "vm build": true, "snapshot delete": true, "disk purge": true, "volume inspect": true, "image inspect": true,
		"node label": true, "network allow": true, "node accept-address": true, "vm unshare": true, "vm accept-share": true, // take one name, and several values
		"address create": true, "address update": true, "address delete": true, // need hosts with a LAN
		"image rm": true, "image delete": true, // print the lines of Docker
		"node invite":          true, // prints one invitation for all names
		"cluster accept-disks": true, // needs a restored cluster
		"kernel upgrade":       true, // needs VMs with outdated kernels
		"backup delete":        true, // see TestDeletedBackupsFreeTheirSpace
		"backup create":        true, // see TestBackupOfSeveralNamesPrintsOneTable
	}
	for _, step := range []struct{ command, names string }{
		{"vm stop", "a b"}, {"vm start", "a b"}, {"vm restart", "a b"}, {"vm pause", "a b"}, {"vm resume", "a b"}, {"vm migrate --offline", "a b"},
		{"node cordon", "n1 n2"}, {"node uncordon", "n1 n2"}, {"node drain --no-wait --yes", "n1 n2"}, {"node uncordon", "n1 n2"},
		{"vm delete", "a b"}, {"volume delete", "a b"}, {"network delete", "a b"},
		{"volume rm", "c d"}, {"network rm", "c d"}, {"secret delete", "a b"},
	} {
		words := strings.Fields(step.command)
		tested[strings.Join(words[:2], " ")] = true
		out := c.Must(append(words, strings.Fields(step.names)...)...)
		rows := strings.Split(strings.TrimSpace(out), "\n")
		if strings.HasPrefix(rows[0], "NAME") {
			rows = rows[1:]
		}
		if len(rows) != 2 {
			t.Errorf("%s %s prints more than one table of two rows:\n%s", step.command, step.names, out)
		}
	}
	for _, group := range grammar().Children {
		if group.Name == "compose" { // prints names, as Docker's commands do
			continue
		}
		for _, command := range group.Children {
			if name := group.Name + " " + command.Name; takesNames(command) && !tested[name] {
				t.Errorf("%s takes several names, and isn't tested", name)
			}
		}
	}
}

func takesNames(command *kong.Node) bool {
	n := len(command.Positional)
	return n > 0 && command.Positional[n-1].IsCumulative() && command.Positional[n-1].Name != "argv"
}
