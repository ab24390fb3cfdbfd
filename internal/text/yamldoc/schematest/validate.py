"""Reads a schema and a list of documents as JSON, and prints for each document its first error, or an empty string."""

import json
import sys

import jsonschema

request = json.load(sys.stdin)
jsonschema.Draft7Validator.check_schema(request["Schema"])
validator = jsonschema.Draft7Validator(request["Schema"])
errors = (next(validator.iter_errors(document), None) for document in request["Documents"])
json.dump(["" if error is None else f"{error.json_path}: {error.message}" for error in errors], sys.stdout)
