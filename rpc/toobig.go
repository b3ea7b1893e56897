package rpc

import (
	"fmt"
	"io"
	"net/http"
	"strings"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// rejectOversized rejects a request whose Content-Length exceeds maxRequest, with status 413.
// Connect would return RESOURCE_EXHAUSTED (HTTP 429), which invites a useless retry.
func rejectOversized(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		stream := strings.HasPrefix(r.Header.Get("Content-Type"), "application/connect+") || strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
		if stream || r.ContentLength <= maxRequest {
			next.ServeHTTP(w, r)
			return
		}
		err := apierr.Wire(apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "",
			fmt.Sprintf("the request has %d bytes, and the limit is %d", r.ContentLength, maxRequest),
			"upload kernels, initrds and disks with 'blixard image push', and use their digests in the spec"), "")
		if isPublic(r.URL.Path) {
			err = publicError(err)
		}
		if r.Header.Get("Expect") == "" { // the client is sending, and would lose an early response
			io.CopyN(io.Discard, r.Body, maxDrain)
		}
		w.Header().Set("Connection", "close")
		connect.NewErrorWriter().Write(withStatus{w, http.StatusRequestEntityTooLarge}, r, err)
	})
}

// withStatus overrides the HTTP status of a response.
type withStatus struct {
	http.ResponseWriter
	status int
}

func (w withStatus) WriteHeader(int) { w.ResponseWriter.WriteHeader(w.status) }
