package web

import (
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
	socket *websocket.Conn
	call   *connect.BidiStreamForClientSimple[blixardv1.ExecVMRequest, blixardv1.ExecVMResponse]
	// input has the messages of the page that the guest has not taken yet.
	input chan *blixardv1.ExecVMRequest
	// unacknowledged has one token for each response that the page has not acknowledged.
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

		call, err := guests.ExecVM(ctx)
		if err != nil {
			return
		}
		bridge := &execBridge{
			socket:         socket,
			call:           call,
			input:          make(chan *blixardv1.ExecVMRequest, maxQueuedInput),
			unacknowledged: make(chan struct{}, maxUnacknowledged),
		}

		go func() {
			defer close(bridge.input)
			defer cancel() // ends the program
			bridge.readSocket(ctx)
		}()
		go bridge.sendInput()
		bridge.sendOutput(ctx)
	})
}

// readSocket returns when the page has left, or has sent an invalid frame.
func (b *execBridge) readSocket(ctx context.Context) {
	for {
		_, frame, err := b.socket.Read(ctx)
		if err != nil {
			return
		}

		isAcknowledgement := len(frame) == 0
		if isAcknowledgement {
			select {
			case <-b.unacknowledged:
			default: // the page has acknowledged too much, which must not block this loop
			}
			continue
		}

		req := &blixardv1.ExecVMRequest{}
		if err := proto.Unmarshal(frame, req); err != nil {
			return
		}
		b.input <- req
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
			res = exitForError(err)
		}
		frame, err := proto.Marshal(res)
		if err != nil {
			return
		}
		if err := b.socket.Write(ctx, websocket.MessageBinary, frame); err != nil {
			return
		}
		if res.GetExit() != nil {
			return
		}
	}
}

// exitForError returns the last response of a call that has failed.
func exitForError(err error) *blixardv1.ExecVMResponse {
	message := client.ErrorDetail(err).GetMessage()
	if message == "" {
		message = "the connection to the VM was lost"
	}
	exit := &blixardv1.ExecVMExit{Message: message}
	return &blixardv1.ExecVMResponse{Part: &blixardv1.ExecVMResponse_Exit{Exit: exit}}
}
