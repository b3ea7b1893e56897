package hostapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/rpc/tails"
)

// Client calls other nodes, with the key and the tickets of this one. A method that takes a
// *logv1.Node uses the local Host if that node is this one.
type Client struct {
	store  backend.Store
	gate   *gate.Gate
	tls    *mtls.TLS
	local  Host
	duplex http.RoundTripper
	tails  keptTails

	conditions conditionReader
}

// NewClient returns the client of a node.
func NewClient(store backend.Store, g *gate.Gate, tls *mtls.TLS, local Host) *Client {
	return &Client{
		store:  store,
		gate:   g,
		tls:    tls,
		local:  local,
		duplex: g.Transport(client.DuplexTransport(tls)),
		tails:  keptTails{store: tails.NewStore(tailsBudget)},

		conditions: newConditionReader(local.Conditions),
	}
}

const (
	// maxResponse bounds one message of another node. The largest is a list of orphaned disks.
	maxResponse = 16 << 20
	// maxErrorBody is how many bytes of a plain HTTP response become the text of an error.
	maxErrorBody = 1000
	// noObject is the object of a call that needs no ticket.
	noObject = ""
)

func (c *Client) isSelf(n *logv1.Node) bool { return n.Id == c.store.Identity().ID }

// IsSilent reports whether the state has another node as not responding, so that a call would probably time out.
func (c *Client) IsSilent(n *logv1.Node) bool { return !c.isSelf(n) && resource.IsSilent(n) }

func (c *Client) url(address string) string { return c.tls.Scheme() + "://" + address }

// service returns the HostService at an address, for calls about an object or about noObject.
func (c *Client) service(address, object string, opts ...connect.ClientOption) hostv1connect.HostServiceClient {
	httpClient := withHeader{client: c, name: gate.ObjectHeader, value: object}
	return hostv1connect.NewHostServiceClient(httpClient, c.url(address), callOptions(opts))
}

// Guest returns the GuestService of a host, for calls about the VM with a uid.
func (c *Client) Guest(host *logv1.Node, uid string, opts ...connect.ClientOption) blixardv1connect.GuestServiceClient {
	httpClient := withHeader{client: c, name: gate.GuestHeader, value: uid}
	return blixardv1connect.NewGuestServiceClient(httpClient, c.url(host.Address), callOptions(opts))
}

// callOptions returns the options of each call to another node, which those in more override.
func callOptions(more []connect.ClientOption) connect.ClientOption {
	return connect.WithClientOptions(client.Plain(), connect.WithReadMaxBytes(maxResponse), connect.WithClientOptions(more...))
}

// withHeader is a connect.HTTPClient that adds a header to each request.
type withHeader struct {
	client      *Client
	name, value string
}

func (h withHeader) Do(r *http.Request) (*http.Response, error) {
	r.Header.Set(h.name, h.value)
	if client.IsDuplex(r) {
		return h.client.duplex.RoundTrip(r)
	}
	return h.client.gate.HTTPClient().Do(r)
}

// Metrics opens the metrics of another node, in the text format of Prometheus.
func (c *Client) Metrics(ctx context.Context, node *logv1.Node) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.url(node.Address)+gate.MetricsPath, nil)
	if err != nil {
		return nil, err
	}

	resp, err := c.gate.HTTPClient().Do(req)
	if err != nil {
		return nil, callError(node, err)
	}
	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close()
		return nil, fmt.Errorf("%s: %w", node.Name, statusError(resp))
	}
	return resp.Body, nil
}

// statusError returns the error in the response to a plain HTTP request.
func statusError(resp *http.Response) error {
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorBody)) // the status alone is still useful
	return fmt.Errorf("%s (%s)", bytes.TrimSpace(body), resp.Status)
}

// callError converts the error of a call to a node. The result is an *apierr.Refusal only if the node
// has not responded, so that the call may have been executed.
func callError(node *logv1.Node, err error) error {
	switch {
	case err == nil:
		return nil
	case connect.IsWireError(err):
		return fmt.Errorf("%s: %v", node.Name, cause(err))
	}
	return apierr.Unavailable(fmt.Sprintf("can't reach the host %s (%s): %v", node.Name, node.Address, cause(err)),
		"see 'blixard node get "+node.Name+"'")
}

// cause returns the error of a call without Connect's code and the internal URL, which mean nothing to users.
func cause(err error) error {
	if detail, _ := apierr.Refused(err); detail != nil {
		return apierr.From(detail)
	}
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		return urlErr.Err
	}
	if connectErr, ok := errors.AsType[*connect.Error](err); ok && connectErr.Unwrap() != nil {
		return connectErr.Unwrap()
	}
	return err
}
