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
	escaped := bytes.ReplaceAll(p, []byte{escape}, []byte{escape, 0})
	if _, err := e.w.Write(escaped); err != nil {
		return 0, err
	}
	return len(p), nil
}

var errHello = errors.New("a new connection begins")

// unescaper reads the bytes of a host. Read returns errHello once for each hello.
type unescaper struct{ r *bufio.Reader }

func (u unescaper) Read(p []byte) (int, error) {
	if _, err := u.r.Peek(1); err != nil { // waits for data
		return 0, err
	}
	if len(p) == 0 {
		return 0, nil
	}

	// The bytes before the next escape need no translation.
	available := min(len(p), u.r.Buffered())
	buffered, _ := u.r.Peek(available) // can't fail for buffered bytes
	plain, _, _ := bytes.Cut(buffered, []byte{escape})
	if len(plain) > 0 {
		return u.r.Read(p[:len(plain)])
	}

	if err := u.skipEscapeSequence(); err != nil {
		return 0, err
	}
	p[0] = escape
	return 1, nil
}

// skipEscapeSequence reads a sequence that begins with escape. The result is nil if the sequence stands for
// the byte escape itself, and errHello for a hello.
func (u unescaper) skipEscapeSequence() error {
	for {
		b, err := u.r.ReadByte()
		if err != nil {
			return err
		}

		switch b {
		case escape:
			continue // a hello has two, and a daemon that was killed may have left another one before them
		case 0:
			return nil
		default:
			return errHello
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
