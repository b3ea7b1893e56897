package frontend

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	rpcclient "github.com/blixard/blixard/rpc/client"
)

// A Method is a method of the public API.
type Method struct {
	protoreflect.MethodDescriptor
	path   string
	client *connect.Client[anyMessage, anyMessage]
}

// anyMessage lets one type of client carry the messages of all methods.
type anyMessage struct{ proto.Message }

const baseURL = "http://simulated"

// Methods has all methods of the public API, sorted by path.
var Methods, methodsByRequest = listMethods()

// API has the typed clients of all services. Their calls need a result of [Server.Context].
var API = rpcclient.NewAPI(transport{}, baseURL, rpcclient.Plain())

func listMethods() (list []*Method, byRequest map[protoreflect.MessageDescriptor]*Method) {
	byRequest = map[protoreflect.MessageDescriptor]*Method{}
	protoregistry.GlobalFiles.RangeFilesByPackage("blixard.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for j := range methods.Len() {
				method := newMethod(methods.Get(j))
				list = append(list, method)
				byRequest[method.Input()] = method
			}
		}
		return true
	})

	slices.SortFunc(list, func(a, b *Method) int { return cmp.Compare(a.path, b.path) })
	return list, byRequest
}

func newMethod(descriptor protoreflect.MethodDescriptor) *Method {
	path := fmt.Sprintf("/%s/%s", descriptor.Parent().FullName(), descriptor.Name())
	createAnswer := connect.WithResponseInitializer(func(_ connect.Spec, answer any) error {
		answer.(*anyMessage).Message = newMessage(descriptor.Output())
		return nil
	})
	return &Method{descriptor, path, connect.NewClient[anyMessage, anyMessage](transport{}, baseURL+path, rpcclient.Plain(), createAnswer)}
}

func newMessage(descriptor protoreflect.MessageDescriptor) proto.Message {
	messageType, _ := protoregistry.GlobalTypes.FindMessageByName(descriptor.FullName()) // the descriptor is from that registry
	return messageType.New().Interface()
}

// MethodOf returns the method that takes a request.
func MethodOf(request proto.Message) *Method {
	return methodsByRequest[request.ProtoReflect().Descriptor()]
}

// NewRequest returns an empty request.
func (m *Method) NewRequest() proto.Message { return newMessage(m.Input()) }

// IsRead reports whether the schema declares that the method has no side effects.
func (m *Method) IsRead() bool {
	return m.Options().(*descriptorpb.MethodOptions).GetIdempotencyLevel() == descriptorpb.MethodOptions_NO_SIDE_EFFECTS
}

// send returns the answer to a request, or the first message of its stream.
func (m *Method) send(ctx context.Context, message proto.Message) (proto.Message, error) {
	request := connect.NewRequest(&anyMessage{message})
	if !m.IsStreamingServer() {
		response, err := m.client.CallUnary(ctx, request)
		if err != nil {
			return nil, err
		}
		return response.Msg.Message, nil
	}

	stream, err := m.client.CallServerStream(ctx, request)
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	if !stream.Receive() {
		return nil, stream.Err()
	}
	return stream.Msg().Message, nil
}

// destination is where the requests with a context go.
type destination struct {
	server *Server
	node   Node
	call   *Call
}

type destinationKey struct{}

// Context returns the context with which [API] reaches the server of a node, as the caller of call.
func (s *Server) Context(node Node, call *Call) context.Context {
	return context.WithValue(context.Background(), destinationKey{}, destination{s, node, call})
}

// transport serves each request on the goroutine of its sender.
type transport struct{}

func (transport) Do(r *http.Request) (*http.Response, error) {
	to := r.Context().Value(destinationKey{}).(destination)
	return to.server.serveHTTP(to.node, to.call, r), nil
}
