package gate

import (
	"context"
	"encoding/hex"
	"net/http"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// callerHeader has the credential that a caller has proven to the server that passes its request on.
const callerHeader = "Blixard-Caller"

// ForwardCaller makes another server handle a request in the name of the caller in ctx.
func ForwardCaller(ctx context.Context, header http.Header) {
	credential, _ := proto.Marshal(CallerOf(ctx).Credential) // identifyCaller stores only valid strings
	header.Set(callerHeader, hex.EncodeToString(credential))
}

// admitForwarded returns the caller in callerHeader. Only a server may name one: it can put any credential into the log anyway.
func (g *Gate) admitForwarded(r *http.Request, sender Caller) (Caller, error) {
	if refusal := sender.Allowed(access.AsServer); refusal != nil {
		return sender, apierr.From(refusal)
	}

	caller := Caller{Credential: &logv1.Credential{}, forwarder: &sender}
	encoded, err := hex.DecodeString(r.Header.Get(callerHeader))
	if err != nil || proto.Unmarshal(encoded, caller.Credential) != nil {
		return sender, errUnknownCaller()
	}
	return g.authorize(r.Context(), caller, r.URL.Path)
}
