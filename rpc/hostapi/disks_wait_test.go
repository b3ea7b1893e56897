package hostapi

import (
	"sync"
	"testing"
	"time"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestSenderOfADiskShowsThatItWaits(t *testing.T) {
	sent := make(chan struct{})
	onSend := sync.OnceFunc(func() { close(sent) })
	send := func(message *hostv1.WriteDiskRequest) error {
		if message.Part != nil {
			t.Errorf("the message is %v", message)
		}
		onSend()
		return nil
	}

	want := &logv1.VolumeData{}
	next := func() (*logv1.VolumeData, error) {
		<-sent
		return want, nil
	}
	if got, err := awaitPart(next, send, time.Millisecond); got != want || err != nil {
		t.Errorf("got %v, %v", got, err)
	}
}
