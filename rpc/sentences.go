package rpc

import (
	"bytes"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/text"
)

// The replicated state has markers in place of sentences (package text). The codecs of the server
// turn them into sentences when they encode a message: no handler can forget it, and messages
// without markers are encoded only once.

// sentencesProto is Connect's codec for protobuf, with sentences.
type sentencesProto struct{}

func (sentencesProto) Name() string { return "proto" }

func (c sentencesProto) Marshal(m any) ([]byte, error) { return c.MarshalAppend(nil, m) }

// MarshalAppend saves Connect an allocation for each message.
func (sentencesProto) MarshalAppend(to []byte, m any) ([]byte, error) {
	msg, err := asProto(m)
	if err != nil {
		return nil, err
	}
	b, err := proto.MarshalOptions{}.MarshalAppend(to, msg)
	if err != nil || !text.Marked(b[len(to):]) {
		return b, err
	}
	return proto.MarshalOptions{}.MarshalAppend(to, WithSentences(msg))
}

func (sentencesProto) Unmarshal(b []byte, m any) error {
	msg, err := asProto(m)
	if err != nil {
		return err
	}
	return proto.Unmarshal(b, msg)
}

// marshalJSON returns a message as JSON, with sentences.
func marshalJSON(msg proto.Message) ([]byte, error) {
	b, err := protojson.Marshal(msg)
	if err != nil || !bytes.Contains(b, []byte(`\u001e`)) {
		return b, err
	}
	return protojson.Marshal(WithSentences(msg))
}

// WithSentences returns a copy of m in which markers are replaced by sentences. The original may be
// shared, and is not changed.
func WithSentences(m proto.Message) proto.Message {
	m = proto.Clone(m)
	toSentences(m.ProtoReflect())
	return m
}

func toSentences(m protoreflect.Message) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.IsMap():
			if f.MapValue().Message() != nil {
				v.Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool {
					toSentences(v.Message())
					return true
				})
			}
		case f.IsList():
			for i, list := 0, v.List(); i < list.Len(); i++ {
				if f.Message() != nil {
					toSentences(list.Get(i).Message())
				} else if f.Kind() == protoreflect.StringKind {
					list.Set(i, protoreflect.ValueOfString(text.Sentence(list.Get(i).String())))
				}
			}
		case f.Message() != nil:
			toSentences(v.Message())
		case f.Kind() == protoreflect.StringKind:
			m.Set(f, protoreflect.ValueOfString(text.Sentence(v.String())))
		}
		return true
	})
}
