package chunk

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"
)

func TestReaderSkipsHeartbeats(t *testing.T) {
	chunks := []string{"", "ab", "", "cde"}
	r := NewReader(func() ([]byte, error) {
		if len(chunks) == 0 {
			return nil, io.EOF
		}
		data := []byte(chunks[0])
		chunks = chunks[1:]
		return data, nil
	})
	if err := errors.Join(iotest.TestReader(r, []byte("abcde")), r.Err()); err != nil {
		t.Error(err)
	}
}

func TestPumpBeatsWhileItsReaderIsIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		time.AfterFunc(Heartbeat*5/2, func() {
			io.WriteString(w, "data")
			w.Close()
		})
		got := ""
		send := func(data []byte, _ string) error {
			got += string(data)
			return nil
		}
		if err := Pump(t.Context(), r, send, func() error { return send([]byte("."), "") }); err != nil || got != "..data" {
			t.Errorf("%q, %v", got, err)
		}
	})
}

func TestCancelledPumpIsNeverComplete(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	send := func([]byte, string) error {
		cancel()
		return nil
	}
	if err := Pump(ctx, io.NopCloser(iotest.DataErrReader(strings.NewReader("a"))), send, nil); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}
