package network

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestHostCannotPutShellCodeIntoCommand(t *testing.T) {
	for name, isKept := range map[string]bool{"my-table.1": true, "a;reboot": false, "$(id)": false, "a\n": false, "-f": false, "": false} {
		chains := cleanChains([]*logv1.FirewallChain{{Program: "nftables", Family: "inet", Table: name, Name: "forward"}})
		if (len(chains) == 1) != isKept {
			t.Errorf("the table %q leaves %v", name, chains)
		}
	}
}
