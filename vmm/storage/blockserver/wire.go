package blockserver

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A stream is a TCP connection to the port of the mirror's node. Numbers are big-endian.
//
//	preamble   Marker, and the public key of the mirror; the daemon then passes the socket to that receiver
//	TLS 1.3    each side accepts only the key in its order
//	hello      generation u64, index u64, size u64      ◄── length u16, label
//	messages   kind u8, offset u64, length u64, size u32, data      ◄── kind u8, differing u64, unreadable u64, size u32, data

// Marker is the first byte of a stream. No TLS record or HTTP request begins with it.
const Marker = 0xb1

const (
	// streamProtocol is negotiated with ALPN, so that a later version can change the messages.
	streamProtocol   = "blixard-copy/2"
	handshakeTimeout = 5 * time.Second
	streamBuffer     = 64 << 10
)

// certificateOf returns a self-signed certificate, which only carries the key.
func certificateOf(key ed25519.PrivateKey) (tls.Certificate, error) {
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

var errWrongKey = errors.New("the other side does not have the key that the cluster has recorded")

// pinnedTLS returns the configuration for either side of a stream.
func pinnedTLS(own tls.Certificate, peer []byte) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{own}, NextProtos: []string{streamProtocol},
		ClientAuth: tls.RequireAnyClientCert, SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true,
		InsecureSkipVerify: true, // VerifyConnection replaces the check of the chain
		VerifyConnection: func(s tls.ConnectionState) error {
			if key, ok := s.PeerCertificates[0].PublicKey.(ed25519.PublicKey); !ok || !bytes.Equal(key, peer) {
				return errWrongKey
			}
			return nil
		},
	}
}

func writeHello(w io.Writer, epoch *logv1.Incarnation, size uint64) error {
	_, err := w.Write(be.AppendUint64(be.AppendUint64(be.AppendUint64(nil, epoch.GetGeneration()), epoch.GetIndex()), size))
	return err
}

func readHello(r io.Reader) (epoch *logv1.Incarnation, size uint64, err error) {
	var b [24]byte
	_, err = io.ReadFull(r, b[:])
	return &logv1.Incarnation{Generation: be.Uint64(b[:]), Index: be.Uint64(b[8:])}, be.Uint64(b[16:]), err
}

func writeWelcome(w io.Writer, label *logv1.CopyLabel) error {
	data, err := proto.Marshal(label)
	if err == nil {
		_, err = w.Write(append(be.AppendUint16(nil, uint16(len(data))), data...))
	}
	return err
}

func readWelcome(r io.Reader) (*logv1.CopyLabel, error) {
	var b [2]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return nil, err
	}
	data := make([]byte, be.Uint16(b[:]))
	if _, err := io.ReadFull(r, data); err != nil {
		return nil, err
	}
	return replica.DecodeLabel(data)
}

const messageHeader = 21

func writeMessage(w io.Writer, m replica.Message) error {
	b := append(make([]byte, 0, messageHeader), byte(m.Kind))
	if _, err := w.Write(be.AppendUint32(be.AppendUint64(be.AppendUint64(b, m.Offset), m.Length), uint32(len(m.Data)))); err != nil {
		return err
	}
	_, err := w.Write(m.Data)
	return err
}

// messageReader reads the messages of a stream.
type messageReader struct {
	r      io.Reader
	buffer []byte
}

// next returns a message whose data are valid until the next call.
func (r *messageReader) next() (replica.Message, error) {
	var b [messageHeader]byte
	if _, err := io.ReadFull(r.r, b[:]); err != nil {
		return replica.Message{}, err
	}
	size := int(be.Uint32(b[17:]))
	if size > nbd.MaxData { // also the size of a run of replica.DefaultConfig
		return replica.Message{}, replica.ErrProtocol
	}
	if size > len(r.buffer) {
		r.buffer = make([]byte, size)
	}
	_, err := io.ReadFull(r.r, r.buffer[:size])
	return replica.Message{Kind: replica.Kind(b[0]), Offset: be.Uint64(b[1:]), Length: be.Uint64(b[9:]), Data: r.buffer[:size]}, err
}

const ackHeader = 21

func writeAck(w io.Writer, a replica.Ack) error {
	header := append(make([]byte, 0, ackHeader), byte(a.Kind))
	header = be.AppendUint64(header, a.Differing)
	header = be.AppendUint64(header, a.Unreadable)
	header = be.AppendUint32(header, uint32(len(a.Data)))
	if _, err := w.Write(header); err != nil {
		return err
	}
	_, err := w.Write(a.Data)
	return err
}

func readAck(r io.Reader) (replica.Ack, error) {
	var header [ackHeader]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return replica.Ack{}, err
	}
	ack := replica.Ack{Kind: replica.Kind(header[0]), Differing: be.Uint64(header[1:]), Unreadable: be.Uint64(header[9:])}

	size := be.Uint32(header[17:])
	if size > replica.MaxFetch {
		return ack, replica.ErrProtocol
	}
	ack.Data = make([]byte, size)
	_, err := io.ReadFull(r, ack.Data)
	return ack, err
}
