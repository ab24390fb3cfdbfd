// Command web is the workload of the laboratory's clusters: it answers every HTTP request with the names of its pod and
// node and with the address that asked. "web -get URL" is the client of it, because its image has nothing else inside.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"
)

// patience is how long a request may take.
const patience = 5 * time.Second

func main() {
	listen := flag.String("listen", ":8080", "address to listen on")
	url := flag.String("get", "", "fetch this URL, print what it says and end")
	every := flag.Duration("every", 0, "repeat -get at this interval, and print the Unix time in milliseconds before each result")
	flag.Parse()
	if *every > 0 {
		watch(*url, *every)
	}
	if *url != "" {
		if err := get(*url, os.Stdout); err != nil {
			log.Fatal(err)
		}
		return
	}
	server := &http.Server{Addr: *listen, Handler: http.HandlerFunc(answer), ReadHeaderTimeout: patience}
	log.Fatal(server.ListenAndServe())
}

// answer says who was reached, from where and under which name.
func answer(w http.ResponseWriter, r *http.Request) {
	pod, err := os.Hostname()
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	fmt.Fprintf(w, "pod=%s node=%s client=%s host=%s\n", pod, os.Getenv("NODE_NAME"), r.RemoteAddr, r.Host)
}

// watch never returns. Its requests share one TCP connection for as long as the connection works.
func watch(url string, every time.Duration) {
	for range time.Tick(every) {
		var reply strings.Builder
		if err := get(url, &reply); err != nil {
			fmt.Fprintln(&reply, "error:", err)
		}
		fmt.Print(time.Now().UnixMilli(), " ", reply.String())
	}
}

func get(url string, out io.Writer) error {
	client := http.Client{Timeout: patience}
	response, err := client.Get(url)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if _, err := io.Copy(out, response.Body); err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("get %s: %s", url, response.Status)
	}
	return nil
}
