package netnstest

import (
	"os/exec"
	"testing"
	"time"
)

func TestDelayHoldsFramesBackAndDeliversThem(t *testing.T) {
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("there is no nft: it is in nftables")
	}
	lan := NewLAN(t)
	client := lan.Add(1)
	address := Address(2) + ":80"
	lan.Add(2).Listen(address)

	connects := func(delay, timeout time.Duration) bool {
		undo, err := lan.Delay(2, delay)
		if err != nil {
			t.Fatal(err)
		}
		defer undo()

		conn, err := client.Dial("tcp", nil, address, timeout)
		if err == nil {
			conn.Close()
		}
		return err == nil
	}

	if !connects(time.Millisecond, time.Minute) {
		t.Error("the delayed frames have not arrived")
	}
	if connects(time.Hour, 100*time.Millisecond) {
		t.Error("a frame has arrived before its time")
	}
}
