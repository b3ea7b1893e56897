package web

import (
	"cmp"
	"context"
	"net/http"

	"connectrpc.com/connect"
	"github.com/coder/websocket"
	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/client"
)

const (
	// execProtocol carries ExecVM, because fetch can't send and receive at the same time. Each frame is one
	// message of the call. The page acknowledges each response with an empty frame.
	execProtocol = "blixard.exec"
	// maxUnacknowledged keeps a guest from filling the memory of the browser.
	maxUnacknowledged = 8
	// maxQueuedInput lets acknowledgements overtake input that the guest does not read yet.
	maxQueuedInput = 1024
)

// An execBridge connects one WebSocket to one program in a VM.
type execBridge struct {
	socket         *websocket.Conn
	call           *connect.BidiStreamForClientSimple[blixardv1.ExecVMRequest, blixardv1.ExecVMResponse]
	input          chan *blixardv1.ExecVMRequest
	unacknowledged chan struct{}
}

func execHandler(guests blixardv1connect.GuestServiceClient) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		socket, err := websocket.Accept(w, r, &websocket.AcceptOptions{Subprotocols: []string{execProtocol}})
		if err != nil {
			return // Accept has responded
		}
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer socket.Close(websocket.StatusNormalClosure, "")
		socket.SetReadLimit(maxRequestBytes)
		b := &execBridge{socket: socket, input: make(chan *blixardv1.ExecVMRequest, maxQueuedInput), unacknowledged: make(chan struct{}, maxUnacknowledged)}
		b.call, err = guests.ExecVM(ctx)
		if err != nil {
			return
		}
		go func() {
			defer close(b.input)
			defer cancel() // ends the program
			b.readSocket(ctx)
		}()
		go b.sendInput()
		b.sendOutput(ctx)
	})
}

func (b *execBridge) readSocket(ctx context.Context) {
	for {
		_, frame, err := b.socket.Read(ctx)
		req := &blixardv1.ExecVMRequest{}
		if err != nil || proto.Unmarshal(frame, req) != nil {
			return
		}
		if len(frame) > 0 {
			b.input <- req
		} else if len(b.unacknowledged) > 0 {
			<-b.unacknowledged
		}
	}
}

func (b *execBridge) sendInput() {
	for req := range b.input {
		_ = b.call.Send(req) // Receive returns the reason
	}
	_ = b.call.CloseRequest()
}

// sendOutput returns after the exit of the program. A failure of the call becomes an exit with a message.
func (b *execBridge) sendOutput(ctx context.Context) {
	for {
		select {
		case b.unacknowledged <- struct{}{}:
		case <-ctx.Done():
			return
		}
		res, err := b.call.Receive()
		if err != nil {
			exit := &blixardv1.ExecVMExit{Message: cmp.Or(client.ErrorDetail(err).GetMessage(), "the connection to the VM was lost")}
			res = &blixardv1.ExecVMResponse{Part: &blixardv1.ExecVMResponse_Exit{Exit: exit}}
		}
		frame, err := proto.Marshal(res)
		if err != nil || b.socket.Write(ctx, websocket.MessageBinary, frame) != nil || res.GetExit() != nil {
			return
		}
	}
}
