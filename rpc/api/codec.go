package api

import (
	"bytes"
	"fmt"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/text"
)

// The replicated state has markers in place of sentences (package text). The codecs expand them when
// they encode a message: no handler can forget it, and messages without markers are encoded only once.

// WithCodecs returns the codecs for all messages that may contain a part of the state.
func WithCodecs() connect.HandlerOption {
	return connect.WithHandlerOptions(
		connect.WithCodec(protoCodec{}),
		connect.WithCodec(jsonCodec{"json"}),
		connect.WithCodec(jsonCodec{"json; charset=utf-8"}),
	)
}

// protoCodec is Connect's codec for protobuf, with expanded markers.
type protoCodec struct{}

func (protoCodec) Name() string { return "proto" }

func (c protoCodec) Marshal(m any) ([]byte, error) { return c.MarshalAppend(nil, m) }

// MarshalAppend saves Connect an allocation for each message.
func (protoCodec) MarshalAppend(to []byte, m any) ([]byte, error) {
	msg, err := asProto(m)
	if err != nil {
		return nil, err
	}

	encoded, err := proto.MarshalOptions{}.MarshalAppend(to, msg)
	if err != nil {
		return nil, err
	}
	if !text.Marked(encoded[len(to):]) {
		return encoded, nil
	}
	return proto.MarshalOptions{}.MarshalAppend(to, ExpandMarkers(msg))
}

func (protoCodec) Unmarshal(b []byte, m any) error {
	msg, err := asProto(m)
	if err != nil {
		return err
	}
	return proto.Unmarshal(b, msg)
}

// jsonMarker is the beginning of a marker, as JSON escapes it.
const jsonMarker = `\u001e`

// marshalJSON returns a message as JSON, with expanded markers.
func marshalJSON(msg proto.Message) ([]byte, error) {
	encoded, err := protojson.Marshal(msg)
	if err != nil {
		return nil, err
	}
	if !bytes.Contains(encoded, []byte(jsonMarker)) {
		return encoded, nil
	}
	return protojson.Marshal(ExpandMarkers(msg))
}

// ExpandMarkers returns a copy of m in which markers are replaced by sentences. The original may be
// shared, and is not changed.
func ExpandMarkers(m proto.Message) proto.Message {
	m = proto.Clone(m)
	expandMarkers(m.ProtoReflect())
	return m
}

func expandMarkers(m protoreflect.Message) {
	m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case field.IsMap():
			expandInMap(field, value.Map())
		case field.IsList():
			expandInList(field, value.List())
		case field.Message() != nil:
			expandMarkers(value.Message())
		case field.Kind() == protoreflect.StringKind:
			m.Set(field, expandString(value))
		}
		return true
	})
}

func expandInMap(field protoreflect.FieldDescriptor, entries protoreflect.Map) {
	if field.MapValue().Message() == nil {
		return
	}
	entries.Range(func(_ protoreflect.MapKey, value protoreflect.Value) bool {
		expandMarkers(value.Message())
		return true
	})
}

func expandInList(field protoreflect.FieldDescriptor, list protoreflect.List) {
	for i := range list.Len() {
		if field.Message() != nil {
			expandMarkers(list.Get(i).Message())
		} else if field.Kind() == protoreflect.StringKind {
			list.Set(i, expandString(list.Get(i)))
		}
	}
}

func expandString(value protoreflect.Value) protoreflect.Value {
	return protoreflect.ValueOfString(text.Sentence(value.String()))
}

// jsonCodec is a JSON codec that rejects unknown fields, so that a typo such as "vcpu" for "vcpus"
// is reported.
type jsonCodec struct{ name string }

func (c jsonCodec) Name() string { return c.name }

func (jsonCodec) Marshal(m any) ([]byte, error) {
	msg, err := asProto(m)
	if err != nil {
		return nil, err
	}
	return marshalJSON(msg)
}

func (jsonCodec) Unmarshal(b []byte, m any) error {
	msg, err := asProto(m)
	if err != nil {
		return err
	}
	if len(b) == 0 {
		return fmt.Errorf("the body is empty: send {} for a request without fields")
	}
	return protojson.Unmarshal(b, msg)
}

func asProto(m any) (proto.Message, error) {
	msg, ok := m.(proto.Message)
	if !ok {
		return nil, fmt.Errorf("%T is not a protobuf message", m)
	}
	return msg, nil
}
