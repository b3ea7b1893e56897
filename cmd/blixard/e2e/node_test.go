package e2e

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

func TestServeFlagDisablesKVM(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, func(o *options) { o.flags = func(int) []string { return []string{"--kvm", "no"} } })
	if out := c.Must("node", "get", "n1"); !strings.Contains(out, "KVM is not usable: turned off by --kvm no") {
		t.Error(out)
	}
	c.Fails(failure.ExitUsage, []string{"want auto, yes or no"}, "serve", "--name", "n9", "--data-dir", t.TempDir(), "--kvm", "perhaps")
}
