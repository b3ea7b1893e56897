package agent

import (
	"bufio"
	"bytes"
	"errors"
	"io"
)

const (
	escape    = 0xfe // UTF-8 never contains this byte
	hello     = "\xfe\xfe\x01"
	nonceSize = 26
	// maxStale is how many bytes of earlier connections a host skips.
	maxStale = 8 << 20
)

// escaper writes the bytes of a host so that they never contain hello.
type escaper struct{ w io.Writer }

func (e escaper) Write(p []byte) (int, error) {
	if _, err := e.w.Write(bytes.ReplaceAll(p, []byte{escape}, []byte{escape, 0})); err != nil {
		return 0, err
	}
	return len(p), nil
}

var errHello = errors.New("a new connection begins")

// unescaper reads the bytes of a host. Read returns errHello once for each hello.
type unescaper struct{ r *bufio.Reader }

func (u unescaper) Read(p []byte) (int, error) {
	if _, err := u.r.Peek(1); err != nil || len(p) == 0 {
		return 0, err
	}
	buffered, _ := u.r.Peek(min(len(p), u.r.Buffered()))
	if plain, _, _ := bytes.Cut(buffered, []byte{escape}); len(plain) > 0 {
		return u.r.Read(p[:len(plain)])
	}
	for {
		switch b, err := u.r.ReadByte(); {
		case err != nil:
			return 0, err
		case b == 0:
			p[0] = escape
			return 1, nil
		case b != escape:
			return 0, errHello
		}
	}
}

// skipToNonce reads up to the end of the guest's part of the handshake.
func skipToNonce(r *bufio.Reader, nonce string) error {
	for range maxStale {
		next, err := r.Peek(len(nonce))
		if err != nil {
			return err
		}
		if string(next) == nonce {
			_, err := r.Discard(len(nonce))
			return err
		}
		_, _ = r.Discard(1) // the byte is buffered
	}
	return errors.New("the guest sends data without a handshake")
}
