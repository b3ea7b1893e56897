package cluster

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestAcceptDisksTakesTheDiskOfTheNamedHost(t *testing.T) {
	found := []*blixardv1.FoundDisk{
		{Id: "newest", Node: "ant"},
		{Id: "older", Node: "bee"},
		{Id: "half", Node: "cat", Incomplete: true},
	}
	waiting := []*blixardv1.WaitingVolume{{Name: "logs", Found: found}, {Name: "store", Found: found}}

	for host, want := range map[string]string{"": "newest", "ant": "newest", "bee": "older"} {
		command := acceptDisksCmd{Names: []string{"store"}, From: host}
		choices, _, err := command.choose(waiting)
		if err != nil || len(choices) != 1 {
			t.Fatalf("--from %q: %v, %v", host, choices, err)
		}
		if choices[0].Name != "store" || choices[0].DiskId != want {
			t.Errorf("--from %q chooses {%v}, want the disk %q of store", host, choices[0], want)
		}
	}

	for _, host := range []string{"cat", "unknown"} {
		command := acceptDisksCmd{Names: []string{"store"}, From: host}
		choices, _, err := command.choose(waiting)
		if err == nil || !strings.Contains(err.Error(), host+" has no complete disk") {
			t.Errorf("--from %q: %v, %v", host, choices, err)
		}
	}
}
