#!/usr/bin/env bash
# Checks signers.pml with spin: all properties in every state, and a counterexample for each seeded mistake and each stated limit.
# This is make model. It needs spin and gcc.
set -euo pipefail
model=$(readlink -f "$(dirname "$0")/signers.pml")
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$work"
cp "$model" .

# search MACRO [OPTIMISATION] explores the model with a macro defined, and writes the file result.
search() {
	spin "-D$1" -a signers.pml
	gcc -w "${2:--O0}" -DSAFETY -DNOREDUCE -o pan pan.c
	./pan -n -w22 >result
}

# violated succeeds if the search has ended at a property.
violated() { grep -q 'assertion violated' result && ! grep -q 'invalid array index' result; }

macros() { grep -o "$1_[A-Z_]*" signers.pml | sort -u; }

search CORRECT -O1
if ! grep -q 'errors: 0' result || grep -q 'too small\|not completed' result; then
	cat result
	spin -t -p -g signers.pml || true
	echo "model: a property does not hold, or the search is incomplete"
	exit 1
fi
sed -n 's/^\t*property(\([^,]*\),.*/holds: \1/p' signers.pml | tee properties
grep 'states, stored' result

for limit in $(macros LIMIT); do
	search "$limit"
	violated || { echo "model: $limit has no counterexample"; exit 1; }
	echo "counterexample: $limit"
done

found=0
for mistake in $(macros MISTAKE); do
	search "$mistake"
	if violated; then
		found=$((found + 1))
		echo "counterexample: $mistake"
	fi
done
properties=$(wc -l <properties)
mistakes=$(macros MISTAKE | wc -l)
echo "model: properties $properties/$properties hold, seeded mistakes found $found/$mistakes"
[ "$found" = "$mistakes" ]
