package output

import (
	"bytes"
	"encoding/json"
	"math"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func compactJSON(t *testing.T, m proto.Message) string {
	t.Helper()
	var out bytes.Buffer
	b, err := Marshal(FormatJSON, m)
	if err == nil {
		err = json.Compact(&out, b)
	}
	if err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestLargeIntegersAreNumbers(t *testing.T) {
	list := &blixardv1.ListVMsResponse{Revision: math.MaxUint64, Vms: []*blixardv1.VM{{
		Name: "123", Labels: map[string]string{"revision": "7"}, CreateTime: timestamppb.New(time.Unix(0, 0)),
		Spec: &blixardv1.VMSpec{MemoryBytes: 64 << 20},
	}}}
	text := compactJSON(t, list)
	for _, want := range []string{
		`"revision":18446744073709551615`, `"memory_bytes":67108864`, `"revision":0`,
		`"name":"123"`, `"labels":{"revision":"7"}`, `"create_time":"1970-01-01T00:00:00Z"`,
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %s in %s", want, text)
		}
	}
	if back := new(blixardv1.ListVMsResponse); protojson.Unmarshal([]byte(text), back) != nil || !proto.Equal(back, list) {
		t.Errorf("protobuf reads %s as %v", text, back)
	}
	if b, err := Marshal(FormatYAML, list); err != nil || !strings.Contains(string(b), " memory_bytes: 67108864\n") ||
		!strings.Contains(string(b), `name: "123"`) || strings.Contains(string(b), "null") {
		t.Errorf("%v: %s", err, b)
	}
}

// The API has no such fields yet, so the test declares a message of its own.
func TestIntegersInListsAndMapsAreNumbers(t *testing.T) {
	var declared descriptorpb.FileDescriptorProto
	err := prototext.Unmarshal([]byte(`name: "test.proto" syntax: "proto3" message_type { name: "M"
		field { name: "list" number: 1 label: LABEL_REPEATED type: TYPE_SINT64 }
		field { name: "sizes" number: 2 label: LABEL_REPEATED type_name: ".M.SizesEntry" }
		field { name: "children" number: 3 label: LABEL_REPEATED type_name: ".M.ChildrenEntry" }
		field { name: "maybe" number: 4 type: TYPE_FIXED64 proto3_optional: true oneof_index: 0 }
		oneof_decl { name: "_maybe" }
		nested_type { name: "SizesEntry" options { map_entry: true }
			field { name: "key" number: 1 type: TYPE_STRING } field { name: "value" number: 2 type: TYPE_INT64 } }
		nested_type { name: "ChildrenEntry" options { map_entry: true }
			field { name: "key" number: 1 type: TYPE_STRING } field { name: "value" number: 2 type_name: ".M" } } }`), &declared)
	if err != nil {
		t.Fatal(err)
	}
	file, err := protodesc.NewFile(&declared, nil)
	if err != nil {
		t.Fatal(err)
	}
	const want = `{"list":[-1,2],"sizes":{"a":3,"b":4},"children":{"c":{"list":[],"sizes":{},"children":{},"maybe":5}},"maybe":null}`
	m := dynamicpb.NewMessage(file.Messages().Get(0))
	if err := protojson.Unmarshal([]byte(want), m); err != nil {
		t.Fatal(err)
	}
	if got := compactJSON(t, m); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}
