package kernel

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestRetryIsDueAfterPauseUntilSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r retry
		failure := errors.New("out of memory")
		if !r.record(failure) {
			t.Error("the first failure is not reported")
		}
		if r.record(failure) {
			t.Error("the second failure is reported too")
		}
		if r.isDue() {
			t.Error("the retry is due at once")
		}

		time.Sleep(retryPause)
		if !r.isDue() {
			t.Error("the retry is not due after the pause")
		}

		r.record(nil)
		if r.isDue() {
			t.Error("the retry is due after a success")
		}
	})
}
