package egress

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"time"
)

// Proxy is an HTTP proxy that applies Allowed to other programs.
type Proxy struct {
	// URL has a password, because all users and guests of the host reach the port.
	URL *url.URL

	allowed  Allowed
	upstream func(*http.Request) (*url.URL, error)
	refused  atomic.Value
}

// directHeader marks a tunnel that does not carry HTTPS, and so bypasses the upstream proxy.
const directHeader = "Blixard-Direct"

// StartProxy serves on loopback until ctx ends. upstream is like http.ProxyFromEnvironment.
func StartProxy(ctx context.Context, allowed Allowed, upstream func(*http.Request) (*url.URL, error)) (*Proxy, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("start the proxy for downloads: %w", err)
	}

	p := &Proxy{
		URL:      &url.URL{Scheme: "http", Host: l.Addr().String(), User: url.UserPassword("blixard", rand.Text())},
		allowed:  allowed,
		upstream: upstream,
	}
	s := &http.Server{
		ReadHeaderTimeout: time.Minute,
		Handler:           http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { p.forwardRequest(ctx, w, r) }),
	}
	context.AfterFunc(ctx, func() { _ = s.Close() })
	go func() { _ = s.Serve(l) }() // always returns an error, normally that of Close
	return p, nil
}

// Refused returns the address that the proxy has refused last, or "".
func (p *Proxy) Refused() string {
	address, _ := p.refused.Load().(string)
	return address
}

func basicAuth(u *url.Userinfo) string {
	password, _ := u.Password()
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(u.Username()+":"+password))
}

func addressOf(u *url.URL) string {
	defaultPort := "80"
	if u.Scheme == "https" {
		defaultPort = "443"
	}
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), defaultPort))
}

func (p *Proxy) forwardRequest(ctx context.Context, w http.ResponseWriter, r *http.Request) {
	given := r.Header.Get("Proxy-Authorization")
	if subtle.ConstantTimeCompare([]byte(given), []byte(basicAuth(p.URL.User))) != 1 {
		w.Header().Set("Proxy-Authenticate", `Basic realm="blixard"`)
		w.WriteHeader(http.StatusProxyAuthRequired)
		return
	}
	r.Header.Del("Proxy-Authorization")

	forward := p.forwardPlain
	if r.Method == http.MethodConnect {
		r.URL.Scheme = "https" // CONNECT has no scheme, and the upstream proxy is chosen by it
		forward = p.forwardTunnel
	}

	next, err := p.chooseUpstream(r)
	if err != nil {
		p.reportFailure(w, r, err)
		return
	}
	if err := forward(ctx, w, r, next); err != nil {
		p.reportFailure(w, r, err)
	}
}

func (p *Proxy) reportFailure(w http.ResponseWriter, r *http.Request, err error) {
	if errors.Is(err, ErrAddress) {
		p.refused.Store(addressOf(r.URL))
		http.Error(w, ErrAddress.Error(), http.StatusForbidden)
		return
	}
	http.Error(w, err.Error(), http.StatusBadGateway)
}

// chooseUpstream returns the next proxy for a request, or nil.
func (p *Proxy) chooseUpstream(r *http.Request) (*url.URL, error) {
	next, err := p.upstream(r)
	isDirect := r.Header.Get(directHeader) != ""
	if next == nil || isDirect {
		return nil, err
	}
	// The next proxy resolves the name, so Dial can't check the address.
	return next, p.allowed.CheckName(r.Context(), addressOf(r.URL))
}

func (p *Proxy) forwardPlain(_ context.Context, w http.ResponseWriter, r *http.Request, next *url.URL) (err error) {
	t := &http.Transport{Proxy: http.ProxyURL(next), DisableKeepAlives: true, DisableCompression: true}
	if next == nil {
		t.DialContext = p.allowed.Dial
	}
	relay := &httputil.ReverseProxy{
		Transport:    t,
		Rewrite:      func(*httputil.ProxyRequest) {},
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, failure error) { err = failure },
	}
	relay.ServeHTTP(w, r) // a failure sets err
	return err
}

func (p *Proxy) forwardTunnel(ctx context.Context, w http.ResponseWriter, r *http.Request, next *url.URL) (err error) {
	var server io.ReadWriteCloser
	if next == nil {
		server, err = p.allowed.Dial(ctx, "tcp", addressOf(r.URL))
	} else {
		server, err = openTunnel(ctx, next, addressOf(r.URL), http.Header{})
	}
	if err != nil {
		return err
	}
	defer server.Close()

	client, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return err
	}
	defer client.Close()

	// The connection is not HTTP any more, so an error cannot be reported. It ends the tunnel, which both sides notice.
	_, _ = io.WriteString(client, "HTTP/1.1 200 OK\r\n\r\n")
	go func() {
		_, _ = io.Copy(server, buffered)
		_ = server.Close()
	}()
	_, _ = io.Copy(client, server)
	return nil
}

// DialThrough connects to an address through the Proxy with a URL.
func DialThrough(ctx context.Context, proxy *url.URL, address string) (io.ReadWriteCloser, error) {
	return openTunnel(ctx, proxy, address, http.Header{directHeader: {"1"}})
}

func openTunnel(ctx context.Context, proxy *url.URL, address string, header http.Header) (io.ReadWriteCloser, error) {
	if proxy.Scheme != "http" {
		return nil, fmt.Errorf("the proxy %s is not an HTTP proxy", proxy.Redacted())
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addressOf(proxy))
	if err != nil {
		return nil, fmt.Errorf("connect to the proxy: %w", err)
	}
	stopWatching := context.AfterFunc(ctx, func() { conn.Close() })
	defer stopWatching()

	if proxy.User != nil {
		header.Set("Proxy-Authorization", basicAuth(proxy.User))
	}
	in, err := requestTunnel(conn, address, header)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("connect to %s through a proxy: %w", address, err)
	}
	return proxyTunnel{Reader: in, WriteCloser: conn}, nil
}

// proxyTunnel is a connection whose reads pass the buffer of requestTunnel.
type proxyTunnel struct {
	io.Reader
	io.WriteCloser
}

// requestTunnel sends CONNECT. The caller must read from the result, which may have buffered the server's first bytes.
func requestTunnel(conn net.Conn, address string, header http.Header) (*bufio.Reader, error) {
	request := &http.Request{Method: http.MethodConnect, URL: &url.URL{Host: address}, Header: header}
	if err := request.Write(conn); err != nil {
		return nil, err
	}

	in := bufio.NewReader(conn)
	response, err := http.ReadResponse(in, request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		return nil, errors.New(response.Status)
	}
	return in, nil
}

// Transport returns a transport that connects only to public and allowed addresses, also through a proxy.
// proxy is like http.ProxyFromEnvironment.
func (a Allowed) Transport(proxy func(*http.Request) (*url.URL, error)) http.RoundTripper {
	base := http.DefaultTransport.(*http.Transport).Clone()
	base.ResponseHeaderTimeout = 30 * time.Second

	proxied := base.Clone()
	proxied.Proxy = proxy

	direct := base
	direct.Proxy = nil
	direct.DialContext = a.Dial
	return transport{allowed: a, direct: direct, proxied: proxied}
}

// transport keeps the connections to a proxy apart. The proxy may have any address, but no URL may lead there.
type transport struct {
	allowed         Allowed
	direct, proxied *http.Transport
}

func (t transport) RoundTrip(r *http.Request) (*http.Response, error) {
	next, err := t.proxied.Proxy(r)
	if err != nil {
		return nil, err
	}
	if next == nil {
		return t.direct.RoundTrip(r)
	}

	if err := t.allowed.CheckName(r.Context(), addressOf(r.URL)); err != nil {
		return nil, err
	}
	return t.proxied.RoundTrip(r)
}
