package network

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestErrorNamesInterfaceAsWritten(t *testing.T) {
	tap := &blixardv1.Interface{Kind: &blixardv1.Interface_Tap{Tap: &blixardv1.TapInterface{}}}
	routed := &blixardv1.Interface{Kind: blixardv1.OnNetwork("back")}
	for _, c := range []struct {
		name    string
		written []*blixardv1.Interface
		want    string
	}{
		{"before a tap", []*blixardv1.Interface{routed, tap}, "spec.interfaces[0]"},
		{"after a tap", []*blixardv1.Interface{tap, routed}, "spec.interfaces[1]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			vm := &logv1.VM{
				Spec:        &blixardv1.VMSpec{Interfaces: []*blixardv1.Interface{tap, routed}},
				WrittenSpec: &blixardv1.VMSpec{Interfaces: c.written},
			}
			if got := interfaceField(vm, 0); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}
