// After a double click, the browser would show only the second answer, which has found nothing left to do.
/* global document, window */
"use strict";
{
    const button = document.querySelector("#content input[type=submit]");

    button.form.addEventListener("submit", () => {
        button.disabled = true;
    });
    // The back button can restore the page as it was left.
    window.addEventListener("pageshow", () => {
        button.disabled = false;
    });
}
