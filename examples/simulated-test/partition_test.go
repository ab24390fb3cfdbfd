package simulated

import (
	"net/http"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/meshtest"
)

// healthy stands for the code under test.
func healthy(client *http.Client, site string) bool {
	client.Timeout = 5 * time.Second
	response, err := client.Get("http://" + site + "/")
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

func TestHealthCheckFollowsAPartition(t *testing.T) {
	meshtest.Run(t, "planet.json", func(t *testing.T, p *meshtest.Planet) {
		listener, err := p.Gateway("kyoto").Listen("tcp", ":80")
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), ReadHeaderTimeout: time.Minute}
		go func() { _ = server.Serve(listener) }() // ends with the gateway
		expect := func(when string, want bool) {
			t.Helper()
			if got := healthy(p.Gateway("zurich").HTTPClient(), "kyoto"); got != want {
				t.Errorf("%s: healthy is %v, want %v", when, got, want)
			}
		}

		expect("after the start", true)

		p.Partition([]string{"kyoto"})
		expect("during the partition", false)

		p.Heal()
		time.Sleep(time.Minute) // virtual time
		expect("after the partition", true)
	})
}
