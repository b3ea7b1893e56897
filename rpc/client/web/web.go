// Package web serves the web console on the user's own machine, and passes the calls of its page on to a cluster.
//
// Other sites and other local users can reach the port too. So each request passes three checks:
//   - The Host header is the address of the listener, which defeats DNS rebinding.
//   - The Origin header of a call is that of the page.
//   - A call has the token of the login. A cookie would also go to the other ports of the machine.
//
// The package opens no files. The source of the page is in the directory web of the repository.
package web

import (
	"crypto/rand"
	"io/fs"
	"net/http"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/proto/blixard/web/v1/webv1connect"
	"github.com/blixard/blixard/rpc/client"
)

// maxRequestBytes limits each message of the page.
const maxRequestBytes = 1 << 20

// Config describes a console.
type Config struct {
	Address  string // IP:PORT of the listener
	Page     fs.FS
	Client   *client.Client
	Deployer Deployer
	Restorer Restorer
	Flags    []string // see LoginResponse
	OnLogin  func()   // called when the login URL has been used
	// OnUnseenFailure is called with the error of a deploy or a restore whose page has left.
	OnUnseenFailure func(error)
}

// New returns the handler of a console, and the secret URL that logs one browser in.
func New(c Config) (handler http.Handler, loginURL string) {
	s := &service{Config: c, code: rand.Text(), token: rand.Text()}
	ownPath, ownHandler := webv1connect.NewWebServiceHandler(s, handlerOptions())
	calls := http.NewServeMux()
	calls.Handle(ownPath, ownHandler)
	for _, r := range clusterRoutes(c.Client) {
		calls.Handle(r.procedure, r.handler)
	}

	// Only the page itself and the login need no token.
	afterLogin := func(next http.Handler) http.Handler { return requireOrigin(requireToken(s.token, next)) }
	mux := http.NewServeMux()
	mux.Handle("GET /", pageHandler(c.Page))
	mux.Handle("POST "+webv1connect.WebServiceLoginProcedure, requireOrigin(ownHandler))
	mux.Handle("POST /", afterLogin(calls))
	mux.Handle("GET /exec", afterLogin(execHandler(c.Client.API.Guest)))

	// Browsers don't send the fragment of a URL to any server.
	loginURL = "http://" + c.Address + "/#login=" + s.code
	return requireHost(c.Address, mux), loginURL
}

func handlerOptions() connect.HandlerOption {
	return connect.WithHandlerOptions(connect.WithReadMaxBytes(maxRequestBytes), connect.WithCompression("gzip", nil, nil))
}
