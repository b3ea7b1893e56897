package shim

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
)

func FuzzRequest(f *testing.F) {
	f.Add([]byte(`{"v":1,"id":7,"type":"kill","signal":15}`))
	f.Add([]byte(`{"v":1,"id":8,"type":"rebind","page":"/a"}`))
	f.Fuzz(func(t *testing.T, line []byte) {
		r, err := DecodeRequest(line)
		if err != nil {
			if !errors.Is(err, ErrMessage) {
				t.Fatal(err)
			}
			return
		}
		// Whatever a daemon asks, a running machine answers it or does it.
		m := StateMachine{Phase: Running, Path: "/p", Host: testHost, Deadline: 200 * second}
		if out := m.Step(100*second, Input{Kind: Asked, Conn: 1, Request: r}); len(out) == 0 {
			t.Fatalf("no answer to %+v", r)
		}
	})
}

func FuzzMessage(f *testing.F) {
	f.Add([]byte(`{"type":"hello","min":1,"max":1,"state":{"phase":"running"}}`))
	f.Fuzz(func(t *testing.T, line []byte) {
		m, err := DecodeMessage(line)
		if err != nil {
			return
		}
		again, err := DecodeMessage(EncodeLine(m))
		if len(EncodeLine(m)) <= MaxLine && (err != nil || !reflect.DeepEqual(m, again)) {
			t.Fatalf("%+v became %+v, %v", m, again, err)
		}
	})
}

func TestNegotiateFindsHighestCommonVersion(t *testing.T) {
	for _, c := range []struct{ min, max, want int }{{1, 1, 1}, {0, 1, 1}, {1, 9, 1}, {2, 3, 0}, {0, 0, 0}} {
		v, err := Negotiate(Message{Min: c.min, Max: c.max})
		if v != c.want || (err == nil) != (c.want > 0) || (err != nil && !strings.Contains(err.Error(), fmt.Sprintf("protocol %d to %d,", c.min, c.max))) {
			t.Errorf("%+v: %d, %v", c, v, err)
		}
	}
}

func TestRequestIsOneShortLine(t *testing.T) {
	const line = `{"v":1,"id":7,"type":"kill","signal":15}` + "\n"
	want := Request{V: 1, ID: 7, Type: MsgKill, Signal: 15}
	longest := strings.Repeat(" ", MaxLine-len(line)) + line
	wantEqual(t, string(EncodeLine(want)), line)
	got, err := DecodeRequest([]byte(longest))
	wantEqual(t, err, nil)
	wantEqual(t, got, want)
	for bad, cause := range map[string]string{" " + longest: "more than 8192 bytes", `{"v":1,"id":"x"}`: "json"} {
		got, err := DecodeRequest([]byte(bad))
		wantError(t, err, ErrMessage, cause)
		wantEqual(t, got, Request{})
	}
}

func TestHelloNeedsVersionsAndState(t *testing.T) {
	for line, valid := range map[string]bool{
		`{"type":"hello","min":1,"max":1,"state":{}}`:            true,
		`{"type":"hello","min":2,"max":3,"state":{},"new":true}`: true,
		`{"type":"reply"}`:                            true,
		`{"type":"hello","min":1,"max":1}`:            false,
		`{"type":"hello","min":0,"max":1,"state":{}}`: false,
		`{"type":"hello","min":2,"max":1,"state":{}}`: false,
		`{"type":`: false,
	} {
		if m, err := DecodeMessage([]byte(line)); errors.Is(err, ErrMessage) == valid || (m.Type != "") != valid {
			t.Errorf("%s: %+v, %v", line, m, err)
		}
	}
}

func TestEncodeLinePanicsForOtherTypes(t *testing.T) {
	defer func() { wantEqual(t, recover() != nil, true) }()
	EncodeLine(func() {})
}
