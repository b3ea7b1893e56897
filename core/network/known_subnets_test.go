package network

import (
	"fmt"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestOnlyNodeNeedsNoAcceptance(t *testing.T) {
	const isAlone = true
	laptop := &logv1.Node{}
	for i := range 2 * maxKnownSubnets {
		laptop.MachineAddresses = []string{fmt.Sprintf("192.168.%d.2/24", i)}
		if found := SortAddresses(laptop, isAlone); len(found) > 0 || len(laptop.KnownSubnets) > maxKnownSubnets {
			t.Fatalf("%v is not accepted, or %d subnets are too many", found, len(laptop.KnownSubnets))
		}
	}
}
