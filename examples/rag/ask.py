#!/usr/bin/env python3
"""Answers questions from a collection created by `quiver import`. Prints passages, their sources and a small model's answer."""

import argparse
import textwrap
from collections.abc import Callable

from qdrant_client import QdrantClient, models

RERANKER = "cross-encoder/ms-marco-MiniLM-L6-v2"
WRITER = "google/flan-t5-small"


def passages(client: QdrantClient, collection: str, question: str) -> list[dict[str, str]]:
    """Finds 20 passages with a hybrid search, reranks them, and returns the best three."""
    found = models.Prefetch(query=models.Document(text=question, model=""), limit=20)
    reranked = models.Document(text=question, model=RERANKER, options={"timeout_ms": 10_000})
    return [hit.payload or {} for hit in client.query_points(collection, reranked, prefetch=found, limit=3).points]


def writer() -> Callable[[str, str], str]:
    """Answers a question from a text. Put a larger model here for better answers."""
    from transformers import AutoModelForSeq2SeqLM, AutoTokenizer, logging

    logging.set_verbosity_error()
    logging.disable_progress_bar()
    tokenizer, model = AutoTokenizer.from_pretrained(WRITER), AutoModelForSeq2SeqLM.from_pretrained(WRITER)

    def answer(question: str, text: str) -> str:
        prompt = tokenizer(f"Read the text and answer the question.\n\nQuestion: {question}\n\nText: {text}", truncation=True, return_tensors="pt")
        return str(tokenizer.decode(model.generate(**prompt, max_new_tokens=60)[0], skip_special_tokens=True))

    return answer


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("questions", nargs="+")
    parser.add_argument("--url", default="http://127.0.0.1:6333")
    parser.add_argument("--collection", default="manual")
    parser.add_argument("--passages-only", action="store_true", help="print only the passages, without running a language model")
    arguments = parser.parse_args()
    client = QdrantClient(arguments.url, cloud_inference=True, timeout=60)
    answer = None if arguments.passages_only else writer()
    for question in arguments.questions:
        best = passages(client, arguments.collection, question)
        print(f"\n{question}")
        if answer and best:
            print(f"=> {answer(question, ' '.join(passage['text'] for passage in best))}")
        for number, passage in enumerate(best, 1):
            print(f"  [{number}] {passage['source']}: {passage.get('heading', '')}")
            print(textwrap.fill(textwrap.shorten(passage["text"], 280), 100, initial_indent=" " * 6, subsequent_indent=" " * 6))


if __name__ == "__main__":
    main()
