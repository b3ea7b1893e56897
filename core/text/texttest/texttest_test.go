package texttest

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestNamesDetectSwappedArguments(t *testing.T) {
	n := &Names{}
	n.Add(&logv1.VM{Name: "web"})
	n.Add(&logv1.Node{Name: "n1"})
	n.Add(&logv1.ClusterVolume{Name: "db"})
	status := func(reason, message string) string {
		return n.Status(&logv1.VMStatus{Reason: reason, Message: message})
	}
	event := func(kind, vm, node, message string) string {
		return n.Event(&logv1.Event{Type: kind, Vm: vm, Node: node, Message: message})
	}
	failure := func(t *text.Template, args ...any) string { return n.Error(text.Error(1, "", t, args...)) }
	for _, test := range []struct{ got, want string }{
		{event("VMPlaced", "web", "n1", text.VMPlaced.With("n1")), ""},
		{event("VMPlaced", "n1", "web", text.VMPlaced.With("n1")), `the VM "n1"`},
		{event("VMPlaced", "web", "db", text.VMPlaced.With("n1")), `the node "db"`},
		{event("web", "VMPlaced", "n1", ""), `the type "web"`},
		{event("VolumeGrown", "", "n1", text.VolumeGrown.With("db", 1, 2)), ""},
		{event("VolumeGrown", "", "n1", text.VolumeGrown.With(1, "db", 2)), `"db" is not a number of MiB`},
		{event("VolumeMoved", "", "n1", text.VolumeMoved.With("db", "n1", "web")), ""},
		{event("VolumeMoved", "", "n1", text.VolumeMoved.With("web", "n1", "db")), `"web" is not the name of a volume`},
		{event("VolumeGrown", "", "n1", text.VolumeGrown.With("db")), "too few arguments"},
		{status("NoLease", "the host has no lease"), ""},
		{status("the host has no lease", "NoLease"), "the reason"},
		{status("A", text.DiskUnlocated.With("data", text.GoneWithHost.With("web"))), `"web" is not the name of a node`},
		{failure(text.VMExists, "web"), ""},
		{failure(text.VMExists, "db"), `"db" is not the name of a vm`},
		{failure(text.VMNotFound, "nobody"), ""},
		{failure(text.MoveTooLateOffline, "n1", "web"), `"n1" is not the name of a vm`},
	} {
		isFalseAlarm := test.want == "" && test.got != ""
		if isFalseAlarm || !strings.Contains(test.got, test.want) {
			t.Errorf("got %q, want %q", test.got, test.want)
		}
	}
}
