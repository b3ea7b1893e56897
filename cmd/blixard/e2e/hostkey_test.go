package e2e

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestGuestHasOneHostKeyOnAllHosts(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	boot := append(bootingLines(t), "hostkey=yes", "disk=16")
	c := startNixCluster(t, 2, func(o *options) {
		flags := o.flags
		o.flags = func(i int) []string {
			if i == 2 {
				return append(flags(i), "--role", "host")
			}
			return flags(i)
		}
	})
	var printed map[string]string
	if err := json.Unmarshal([]byte(c.Must("vm", "key", "web", "-o", "json")), &printed); err != nil {
		t.Fatal(err)
	}
	state, err := stateOf(testContext(t), c.Client())
	if err != nil {
		t.Fatal(err)
	}
	key, err := hostkey.NewKeyring(c.Node(1).DataDir).Decrypt("web", state.HostKey("web").GetEncrypted())
	if err != nil || printed["public_key"] != key.Public() || printed["age_recipient"] != key.AgeRecipient() {
		t.Fatalf("vm key prints %v (%v)", printed, err)
	}
	expectKey := func() *Node {
		t.Helper()
		c.awaitBoots("web", "web-one", 1)
		if console := c.Must("logs", "--no-saved", "web"); !strings.Contains(console, fmt.Sprintf("host key has the hash %x", sha256.Sum256(key.PrivateFile()))) {
			t.Fatalf("the guest has not read its key:\n%s", console)
		}
		return c.HostOf("web")
	}
	c.Must("vm", "create", "web", "--flake", c.projectFlake(`nixosConfigurations.web = guest { };`, boot...))
	first := expectKey()
	c.Must("vm", "migrate", "web", "--offline")
	if expectKey() == first {
		t.Fatal("the VM has not moved")
	}
	c.Must("vm", "migrate", "web") // the disk with the key does not prevent a live move

	c.Must("cluster", "save-state", filepath.Join(c.dir, "backup"))
	secretLine := bytes.Split(key.PrivateFile(), []byte("\n"))[4]
	var copies []string
	for _, dir := range []string{c.dir, c.world} { // databases, logs, the backup and the Nix store
		filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
			if err == nil && e.Type().IsRegular() {
				if b, _ := os.ReadFile(path); bytes.Contains(b, key[:]) || bytes.Contains(b, secretLine) {
					copies = append(copies, path)
				}
			}
			return nil
		})
	}
	vm, _ := c.VM("web")
	own := filepath.Join(first.DataDir, "host", "vms", vm.Uid)
	got := strings.Join(copies, " ")
	want := own + "/ssh_host_ed25519_key " + own + "/vm/.host-key.img"
	if got != want {
		t.Errorf("the key is in clear text in %s, want %s", got, want)
	}
	if strings.Contains(c.Must("vm", "key", "web", "--replace"), key.Public()) {
		t.Error("--replace has kept the key")
	}
}
