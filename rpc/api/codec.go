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
		connect.WithCodec(protoCodec{}), connect.WithCodec(jsonCodec{"json"}), connect.WithCodec(jsonCodec{"json; charset=utf-8"}))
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
	b, err := proto.MarshalOptions{}.MarshalAppend(to, msg)
	if err != nil || !text.Marked(b[len(to):]) {
		return b, err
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

// marshalJSON returns a message as JSON, with expanded markers.
func marshalJSON(msg proto.Message) ([]byte, error) {
	b, err := protojson.Marshal(msg)
	if err != nil || !bytes.Contains(b, []byte(`\u001e`)) {
		return b, err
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
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.IsMap():
			if f.MapValue().Message() != nil {
				v.Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool {
					expandMarkers(v.Message())
					return true
				})
			}
		case f.IsList():
			for i, list := 0, v.List(); i < list.Len(); i++ {
				if f.Message() != nil {
					expandMarkers(list.Get(i).Message())
				} else if f.Kind() == protoreflect.StringKind {
					list.Set(i, protoreflect.ValueOfString(text.Sentence(list.Get(i).String())))
				}
			}
		case f.Message() != nil:
			expandMarkers(v.Message())
		case f.Kind() == protoreflect.StringKind:
			m.Set(f, protoreflect.ValueOfString(text.Sentence(v.String())))
		}
		return true
	})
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
