package core

import (
	"reflect"
	"testing"
)

func TestRecordKeepsMissingSnapshots(t *testing.T) {
	want := Observed{Kept: 7, Missing: []string{"1-5"}}
	line, err := Encode(Time{}, want)
	if err != nil {
		t.Fatal(err)
	}
	if _, got, err := Decode(line); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}
