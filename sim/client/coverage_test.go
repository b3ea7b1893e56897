package client

import (
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestUsedFields(t *testing.T) {
	used := UsedFields{}
	used.AddMessage((&logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "a", Restart: true}}}).ProtoReflect())
	for name, want := range map[protoreflect.FullName]bool{
		"blixard.log.v1.Command.power": true, "blixard.log.v1.PowerOp.restart": true,
		"blixard.log.v1.PowerOp.run": false, "blixard.log.v1.Command.pause": false,
	} {
		if used[name] != want {
			t.Errorf("%s is used: %t", name, used[name])
		}
	}
}
