package gate_test

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/gate"
)

func TestNewCallCountsAsExport(t *testing.T) {
	if export := gate.ExportOf("/blixard.v1.SecretService/RevealSecret", nil); export.GetName() != "RevealSecret" {
		t.Errorf("the audit event is {%v}", export)
	}
}

func TestEachExportHasItsOwnKind(t *testing.T) {
	for _, path := range procedures("blixard.v1") {
		method, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(path[1:], "/", ".")))
		if err != nil {
			t.Fatal(err)
		}
		request, err := protoregistry.GlobalTypes.FindMessageByName(method.(protoreflect.MethodDescriptor).Input().FullName())
		if err != nil {
			t.Fatal(err)
		}

		if gate.ExportOf(path, request.New().Interface()).GetKind() == logv1.AuditKind_AUDIT_KIND_EXPORT_OTHER {
			t.Errorf("give %s a kind in ExportOf, or add it to notExports if its answer has no secrets and no data", gate.Method(path))
		}
	}
}
