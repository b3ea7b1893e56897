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
//	TLS 1.3    each side accepts only the key in its desired state
//	hello      generation u64, index u64, size u64      ◄── length u16, label
//	messages   kind u8, offset u64, length u64, size u32, data
//	           ◄── kind u8, offset u64, length u64, differing u64, unreadable u64, size u32, data

// Marker is the first byte of a stream. No TLS record or HTTP request begins with it.
const Marker = 0xb1

const (
	// streamProtocol is negotiated with ALPN, so that a later version can change the messages.
	streamProtocol   = "blixard-copy/3"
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
		MinVersion:                  tls.VersionTLS13,
		Certificates:                []tls.Certificate{own},
		NextProtos:                  []string{streamProtocol},
		ClientAuth:                  tls.RequireAnyClientCert,
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true,

		InsecureSkipVerify: true, // VerifyConnection replaces the check of the chain
		VerifyConnection: func(state tls.ConnectionState) error {
			key, isEd25519 := state.PeerCertificates[0].PublicKey.(ed25519.PublicKey)
			if !isEd25519 || !bytes.Equal(key, peer) {
				return errWrongKey
			}
			return nil
		},
	}
}

const helloBytes = 8 + 8 + 8

func writeHello(w io.Writer, epoch *logv1.Incarnation, size uint64) error {
	hello := be.AppendUint64(nil, epoch.GetGeneration())
	hello = be.AppendUint64(hello, epoch.GetIndex())
	hello = be.AppendUint64(hello, size)
	_, err := w.Write(hello)
	return err
}

func readHello(r io.Reader) (epoch *logv1.Incarnation, size uint64, err error) {
	var hello [helloBytes]byte
	if _, err := io.ReadFull(r, hello[:]); err != nil {
		return nil, 0, err
	}

	epoch = &logv1.Incarnation{Generation: be.Uint64(hello[0:]), Index: be.Uint64(hello[8:])}
	size = be.Uint64(hello[16:])
	return epoch, size, nil
}

func writeWelcome(w io.Writer, label *logv1.CopyLabel) error {
	data, err := proto.Marshal(label)
	if err != nil {
		return err
	}

	length := be.AppendUint16(nil, uint16(len(data)))
	_, err = w.Write(append(length, data...))
	return err
}

func readWelcome(r io.Reader) (*logv1.CopyLabel, error) {
	var length [2]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return nil, err
	}

	data := make([]byte, be.Uint16(length[:]))
	if _, err := io.ReadFull(r, data); err != nil {
		return nil, err
	}
	return replica.DecodeLabel(data)
}

const messageHeader = 1 + 8 + 8 + 4

func writeMessage(w io.Writer, message replica.Message) error {
	header := append(make([]byte, 0, messageHeader), byte(message.Kind))
	header = be.AppendUint64(header, message.Offset)
	header = be.AppendUint64(header, message.Length)
	header = be.AppendUint32(header, uint32(len(message.Data)))
	if _, err := w.Write(header); err != nil {
		return err
	}
	_, err := w.Write(message.Data)
	return err
}

// messageReader reads the messages of a stream.
type messageReader struct {
	r      io.Reader
	buffer []byte
}

// next returns a message whose data are valid until the next call.
func (r *messageReader) next() (replica.Message, error) {
	var header [messageHeader]byte
	if _, err := io.ReadFull(r.r, header[:]); err != nil {
		return replica.Message{}, err
	}
	message := replica.Message{Kind: replica.Kind(header[0]), Offset: be.Uint64(header[1:]), Length: be.Uint64(header[9:])}

	size := int(be.Uint32(header[17:]))
	if size > nbd.MaxData { // also the size of a run of replica.DefaultConfig
		return replica.Message{}, replica.ErrProtocol
	}
	if size > len(r.buffer) {
		r.buffer = make([]byte, size)
	}

	message.Data = r.buffer[:size]
	_, err := io.ReadFull(r.r, message.Data)
	return message, err
}

const ackHeader = 1 + 8 + 8 + 8 + 8 + 4

func writeAck(w io.Writer, ack replica.Ack) error {
	header := append(make([]byte, 0, ackHeader), byte(ack.Kind))
	header = be.AppendUint64(header, ack.Offset)
	header = be.AppendUint64(header, ack.Length)
	header = be.AppendUint64(header, ack.Differing)
	header = be.AppendUint64(header, ack.Unreadable)
	header = be.AppendUint32(header, uint32(len(ack.Data)))
	if _, err := w.Write(header); err != nil {
		return err
	}
	_, err := w.Write(ack.Data)
	return err
}

func readAck(r io.Reader) (replica.Ack, error) {
	var header [ackHeader]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return replica.Ack{}, err
	}
	ack := replica.Ack{
		Kind:       replica.Kind(header[0]),
		Offset:     be.Uint64(header[1:]),
		Length:     be.Uint64(header[9:]),
		Differing:  be.Uint64(header[17:]),
		Unreadable: be.Uint64(header[25:]),
	}

	size := be.Uint32(header[33:])
	if size > replica.MaxFetch {
		return ack, replica.ErrProtocol
	}
	ack.Data = make([]byte, size)
	_, err := io.ReadFull(r, ack.Data)
	return ack, err
}
