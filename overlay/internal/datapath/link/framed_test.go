package link

import "testing"

func TestReceiveQueueDoesNotTakeAFramedProbeForData(t *testing.T) {
	b := make([]byte, dataFrame.length())
	b[0] = byte(dataFrame)
	writeHeader(b[framedAt:framedEnd], typeProbe)
	if isData(b) {
		t.Error("a framed probe counts as data")
	}
	b[len(b)-1] = 1 // a transport message ends with its tag
	if !isData(b) {
		t.Error("a transport message of the same length does not count as data")
	}
}
