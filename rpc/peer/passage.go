package peer

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

const (
	PassagePath  = "/blixard.internal/v1/passage"
	passageName  = "blixard-passage-v1"
	diskName     = "blixard-passage-disk-v1" // separate, so that older nodes reject it
	HeadShape    = "Blixard-Shape"
	MaxShape     = 16 << 10
	PassageAdmit = 10 * time.Second
)

// Passage describes one transfer of a live migration: the memory or a disk of a guest.
type Passage struct {
	Node      uint64
	Address   string
	UID       string
	Migration uint64
	// Shape describes the virtual machine on the source, so that the target can check compatibility.
	Shape string
	// Disk names the disk to transfer, and is empty for the memory.
	Disk string
}

// Stream is the connection of a Passage. Each direction can be closed separately.
type Stream interface {
	io.ReadWriteCloser
	CloseWrite() error
	SetWriteDeadline(time.Time) error
}

// Protocol returns the value of the Upgrade header.
func (p Passage) Protocol() string {
	if p.Disk != "" {
		return diskName
	}
	return passageName
}

// Passage opens a transfer to another node, and returns after that node has accepted it.
func (p *Peers) Passage(ctx context.Context, to Passage, withTicket func(*http.Request) (*http.Request, error)) (Stream, error) {
	self := p.ownIdentity()
	ctx, cancel := context.WithTimeout(ctx, dialTimeout+PassageAdmit)
	defer cancel()
	u := url.URL{Scheme: "http", Host: to.Address, Path: PassagePath, RawQuery: url.Values{
		"uid": {to.UID}, "migration": {strconv.FormatUint(to.Migration, 10)}, "disk": {to.Disk},
	}.Encode()}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err == nil {
		req, err = withTicket(req)
	}
	if err != nil {
		return nil, err
	}
	conn, err := p.cfg.TLS.Dial(req.Context(), to.Address, "http/1.1")
	if err != nil {
		return nil, fmt.Errorf("can't reach the host %s: %w", to.Address, err)
	}
	for key, value := range map[string]string{
		"Connection": "Upgrade", "Upgrade": to.Protocol(), HeadCluster: self.ClusterID,
		HeadTo:    strconv.FormatUint(to.Node, 10),
		HeadShape: url.QueryEscape(to.Shape),
	} {
		req.Header.Set(key, value)
	}
	in, err := requestUpgrade(ctx, conn, req)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("the host %s refused it: %w", to.Address, err)
	}
	return PassageOf{conn.(Halved), in}, nil
}

// requestUpgrade sends an Upgrade request, and returns a reader for the data after the response
// header.
func requestUpgrade(ctx context.Context, conn net.Conn, req *http.Request) (*bufio.Reader, error) {
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	defer conn.SetDeadline(time.Time{})
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := req.Write(conn); err != nil {
		return nil, err
	}
	in := bufio.NewReader(conn)
	resp, err := http.ReadResponse(in, req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusSwitchingProtocols {
		why, _ := io.ReadAll(io.LimitReader(resp.Body, 1000))
		return nil, fmt.Errorf("%s (%s)", strings.TrimSpace(string(why)), resp.Status)
	}
	return in, nil
}

// Halved is a connection that supports half-close.
type Halved interface {
	net.Conn
	CloseWrite() error
}

// PassageOf is a Stream that reads through In, which may have buffered data after the HTTP header.
type PassageOf struct {
	Halved
	In *bufio.Reader
}

func (p PassageOf) Read(b []byte) (int, error) { return p.In.Read(b) }
