package resource_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

const marker = "hunter2"

// A fieldPath leads from an answer to a field with strings or bytes.
type fieldPath []protoreflect.FieldDescriptor

func (p fieldPath) last() protoreflect.FieldDescriptor { return p[len(p)-1] }

// textPaths returns each path that continues p in a message. A recursive field is followed once.
func textPaths(message protoreflect.MessageDescriptor, p fieldPath) (paths []fieldPath) {
	for i := range message.Fields().Len() {
		field := message.Fields().Get(i)
		longer := append(slices.Clone(p), field)
		switch {
		case field.IsMap() || field.Kind() == protoreflect.StringKind || field.Kind() == protoreflect.BytesKind:
			paths = append(paths, longer)
		case field.Message() != nil && !slices.Contains(p, field):
			paths = append(paths, textPaths(field.Message(), longer)...)
		}
	}
	return paths
}

// withMarker returns an answer that has the marker at the end of the path.
func (p fieldPath) withMarker() proto.Message {
	answerType, _ := protoregistry.GlobalTypes.FindMessageByName(p[0].ContainingMessage().FullName())
	answer := answerType.New()
	holder := answer
	for _, field := range p[:len(p)-1] {
		if field.IsList() {
			holder = holder.Mutable(field).List().AppendMutable().Message()
		} else {
			holder = holder.Mutable(field).Message()
		}
	}

	field := p.last()
	value := protoreflect.ValueOfString(marker)
	if field.Kind() == protoreflect.BytesKind {
		value = protoreflect.ValueOfBytes([]byte(marker))
	}
	switch {
	case field.IsMap():
		holder.Mutable(field).Map().Set(protoreflect.ValueOfString("key").MapKey(), value)
	case field.IsList():
		holder.Mutable(field).List().Append(value)
	default:
		holder.Set(field, value)
	}

	if project := holder.Descriptor().Fields().ByName("project"); project != nil && project != field {
		holder.Set(project, protoreflect.ValueOfString("shop"))
	}
	return answer.Interface()
}

// eachViewerPath calls visit for each text in the answer of each method that a role below editor may call.
func eachViewerPath(visit func(procedure string, p fieldPath)) {
	protoregistry.GlobalFiles.RangeFilesByPackage("blixard.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				method := service.Methods().Get(j)
				procedure := fmt.Sprintf("/%s/%s", service.FullName(), method.Name())
				if gate.RightFor(procedure).Role() >= logv1.Role_ROLE_EDITOR {
					continue
				}
				for _, p := range textPaths(method.Output(), nil) {
					visit(procedure, p)
				}
			}
		}
		return true
	})
}

func TestViewerReadsOnlyListedFields(t *testing.T) {
	viewer := gate.Caller{}
	viewer.Role = logv1.Role_ROLE_VIEWER
	ctx := gate.WithCaller(t.Context(), viewer)

	isShown := map[protoreflect.FullName]bool{}
	eachViewerPath(func(procedure string, p fieldPath) {
		name := p.last().FullName()
		answer := p.withMarker()
		reduced := fmt.Sprint(gate.Reduce(ctx, procedure, answer))
		isShown[name] = strings.Contains(reduced, marker)

		// Each rule hides the marker, because that is neither a path, nor has a listed key, reason or type.
		rule, isListed := resource.ListedFields[name]
		wantsMarker := isListed && (rule == nil || name == "blixard.v1.DomainStatus.message")
		if isShown[name] != wantsMarker || strings.Contains(reduced, vmspec.HiddenValue) == wantsMarker {
			t.Errorf("in %s of %s, a viewer reads %s", name, procedure, reduced)
		}
		if !proto.Equal(answer, p.withMarker()) {
			t.Errorf("the handler's answer has changed to %v", answer)
		}
	})

	for name := range resource.ListedFields {
		if _, exists := isShown[name]; !exists {
			t.Errorf("%s is listed, and is not a text in an answer to a viewer", name)
		}
	}

	// Users put passwords into these fields, so nobody may list them.
	for field := range strings.FieldsSeq(`ContainerImage.entrypoint ContainerImage.args ContainerImage.env Program.argv Program.env
		Process.argv Process.env CommandProbe.argv HTTPProbe.path BootImage.cmdline Kernel.params NixosModule.inline Nixos.init
		GuestOptions.sysctls Flake.ref Flake.store_path Flake.derivation MicrovmActivation.kernel_parameters Pins.modules
		ContainerConfig.command ContainerConfig.env SecretSpec.value VM.labels VM.annotations Volume.annotations
		VMStatus.health_message VMStatus.message VMFailure.message VMBuild.message Event.message Alert.message`) {
		if shown, exists := isShown[protoreflect.FullName("blixard.v1."+field)]; shown || !exists {
			t.Errorf("%s is shown (%t), or does not exist", field, shown)
		}
	}
}

func TestEachHiddenFieldOfASpecIsRefused(t *testing.T) {
	for _, p := range textPaths((&blixardv1.VMSpec{}).ProtoReflect().Descriptor(), nil) {
		reduced := resource.Reduce(p.withMarker()).(*blixardv1.VMSpec)
		if strings.Contains(reduced.String(), marker) {
			continue
		}
		if err := vmspec.ValidateVM("db", reduced); err.GetReason() != text.ValueHidden.Name {
			t.Errorf("the refusal of {%v} is %v", reduced, err)
		}
	}
}

func TestFieldOfANewerNodeIsDropped(t *testing.T) {
	stats := &blixardv1.VMStats{}
	stats.ProtoReflect().SetUnknown(protowire.AppendString(protowire.AppendTag(nil, 5000, protowire.BytesType), marker))
	if reduced := resource.Reduce(stats); proto.Size(reduced) != 0 {
		t.Errorf("a viewer reads %v", reduced)
	}
}

func TestViewerFindsTheServiceInADeployRecord(t *testing.T) {
	const record = `{"later":"hunter2","number":3,"prior":{"source":"https://example.org/hunter2.tar"},"service":"db","source":"/srv/compose.yaml"}`
	const want = `{"later":"(hidden)","number":3,"prior":{"source":"(hidden)"},"service":"db","source":"/srv/compose.yaml"}`

	reduced := resource.Reduce(&blixardv1.VM{Annotations: map[string]string{vmspec.RecordAnnotation: record}})
	if got := reduced.Annotations[vmspec.RecordAnnotation]; got != want {
		t.Errorf("a viewer reads %s", got)
	}
	if err := vmspec.ValidateAnnotations("annotations", reduced.Annotations); err.GetReason() != text.ValueHidden.Name {
		t.Errorf("the refusal of that record is %v", err)
	}
}
