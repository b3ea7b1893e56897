package rpc

import (
	"context"
	"fmt"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// strictJSON is a JSON codec that rejects unknown fields, so that a typo such as "vcpu" for "vcpus"
// is reported.
type strictJSON struct{ name string }

func (c strictJSON) Name() string { return c.name }

func (strictJSON) Marshal(m any) ([]byte, error) {
	msg, err := asProto(m)
	if err != nil {
		return nil, err
	}
	return marshalJSON(msg)
}

func (strictJSON) Unmarshal(b []byte, m any) error {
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

// refuseUnknown refuses messages with fields that this server doesn't know. They mean
// something to the client, and would otherwise be ignored without an error.
type refuseUnknown struct{}

func (refuseUnknown) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		if err := checkKnown(req.Any()); err != nil {
			return nil, err
		}
		return next(ctx, req)
	}
}

func (refuseUnknown) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (refuseUnknown) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		return next(ctx, knownOnly{conn})
	}
}

// knownOnly is a stream that refuses messages with unknown fields.
type knownOnly struct{ connect.StreamingHandlerConn }

func (c knownOnly) Receive(m any) error {
	if err := c.StreamingHandlerConn.Receive(m); err != nil {
		return err
	}
	return checkKnown(m)
}

func checkKnown(m any) error {
	msg, ok := m.(proto.Message)
	if !ok {
		return nil
	}
	if path, found := findUnknownField(msg.ProtoReflect()); found {
		return apierr.Wire(apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, path,
			"the message has a field that this server does not support", "use a client of this server's version, or upgrade the server"), "")
	}
	return nil
}

// findUnknownField returns the path of the first nested message that has unknown fields.
func findUnknownField(m protoreflect.Message) (path string, found bool) {
	if len(m.GetUnknown()) > 0 {
		return "", true
	}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.IsMap():
			if f.MapValue().Message() != nil {
				v.Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool {
					path, found = findUnknownField(v.Message())
					return !found
				})
			}
		case f.Message() == nil:
		case f.IsList():
			for i := 0; i < v.List().Len() && !found; i++ {
				path, found = findUnknownField(v.List().Get(i).Message())
			}
		default:
			path, found = findUnknownField(v.Message())
		}
		if found {
			path = strings.TrimSuffix(string(f.Name())+"."+path, ".")
		}
		return !found
	})
	return path, found
}
